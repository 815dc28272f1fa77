package worlds

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

func TestAMovedWavesNewGroupNeedsOnlyItsOwnCoordinator(t *testing.T) {
	inNursery(t, world.Alone, []string{"sinks"}, func(n nursery) {
		const failing, sound = 0, 1
		var at [2][]string
		for i := 0; len(at[failing]) < 1 || len(at[sound]) < 2; i++ {
			group := fmt.Sprint("group-", i)
			at[n.Source.CoordinatorFor(group)] = append(at[n.Source.CoordinatorFor(group)], group)
		}
		var offsets kadm.Offsets
		offsets.AddOffset("in", 0, 0, -1)
		require.NoError(n, n.Admin(n.Source).CommitAllOffsets(n.Context(), at[sound][1], offsets))
		n.Source.ControlKey(kmsg.ListGroups.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
			n.Source.KeepControl()
			a := req.ResponseKind().(*kmsg.ListGroupsResponse)
			a.ErrorCode = kerr.CoordinatorLoadInProgress.Code
			return a, nil, n.Source.CurrentNode() == failing
		})
		moved := kadm.NewClient(n.client("sink", 0))
		require.NoError(n, moved.CommitAllOffsets(n.Context(), at[sound][0], offsets))
		require.ErrorIs(n, moved.CommitAllOffsets(n.Context(), at[sound][1], offsets), kerr.GroupAuthorizationFailed)
		require.ErrorIs(n, moved.CommitAllOffsets(n.Context(), at[failing][0], offsets), kerr.CoordinatorLoadInProgress)
	})
}
