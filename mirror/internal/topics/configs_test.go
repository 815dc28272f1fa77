package topics

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// A fill that switches retention off names the policy too, although that stays.
func TestARepeatedValueWasNotTakenBack(t *testing.T) {
	compact := map[string]string{"cleanup.policy": "compact"}
	for now, contested := range map[string]bool{"compact": false, "delete": true} {
		var f configSync
		f.detectReverts(configSync{at: time.Now(), found: compact}, topicrules.Configs{"cleanup.policy": {Value: now}},
			topicrules.Plan{Alter: compact, Set: compact}, true)
		require.Equal(t, contested, f.contested(), now)
	}
}
