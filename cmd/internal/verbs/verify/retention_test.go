package verify

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// The destination keeps 7 days, and has deleted two records that are 30 and 10 days old.
func TestDestinationRetention(t *testing.T) {
	const day = 24 * time.Hour
	for _, x := range []struct {
		name, policy string
		sourceKeeps  time.Duration
		differsAt    int64 // -1: equal
	}{
		{"source keeps all", "delete", -time.Millisecond, 0},
		{"source keeps the second", "delete", 20 * day, 1},
		{"source keeps neither", "delete", 7 * day, -1},
		{"compacted, source keeps all", "compact,delete", -time.Millisecond, 0},
		{"compacted, source keeps neither", "compact,delete", 7 * day, -1},
	} {
		bubble.Sub(t, x.name, func(t *bubble.T) {
			p := newPair(t)
			p.topic("a", 1, map[string]*string{"cleanup.policy": &x.policy})
			adm, err := kadm.NewOptClient(p.opts(p.src)...)
			require.NoError(t, err)
			defer adm.Close()
			_, err = adm.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{
				{Name: "retention.ms", Value: new(fmt.Sprint(x.sourceKeeps.Milliseconds()))},
			}, "a")
			require.NoError(t, err)
			for _, age := range []time.Duration{30 * day, 10 * day, day} {
				p.both(&kgo.Record{Topic: "a", Key: []byte(age.String()), Value: []byte("v"), Timestamp: time.Now().Add(-age)})
			}
			resumed := Options{Resume: filepath.Join(t.TempDir(), "state")}
			require.Equal(t, Equal, p.run(resumed).Outcome)
			p.deleteRecords(p.dst, "a", 2)
			for _, o := range []Options{{}, resumed} {
				r := p.run(o)
				if x.differsAt < 0 {
					require.Equal(t, Equal, r.Outcome, "%+v", r)
					continue
				}
				require.Equal(t, Different, r.Outcome, "%+v", r)
				require.Equal(t, x.differsAt, r.Partitions[0].Difference.Offset)
			}
		})
	}
}
