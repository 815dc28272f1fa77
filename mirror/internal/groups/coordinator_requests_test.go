package groups

import (
	"context"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kerr"
)

// A switch's last sync cancels the cycle under way. Finding the coordinators again would lengthen the pause.
func TestACoordinatorIsKeptUnlessItMayHaveChanged(t *testing.T) {
	for err, kept := range map[error]bool{
		context.Canceled:              true,
		kerr.GroupAuthorizationFailed: true,
		context.DeadlineExceeded:      false,
		io.EOF:                        false,
		kerr.NotCoordinator:           false,
		kerr.CoordinatorNotAvailable:  false,
	} {
		c := &groupClient{coordinatorCache: &coordinatorCache{coords: map[string]int32{"readers": 1}}}
		c.forgetCoordinator("readers", fmt.Errorf("fetching offsets: %w", err))
		assert.Equal(t, kept, len(c.coords) == 1, err)
	}
}
