package control

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestSitesMayReachTheSourceAtOtherAddresses(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		own := map[string]string{"source.bootstrap": "1", "acks": "1"}
		for id, c := range map[string]struct{ site, bootstrap, acks string }{
			"me": {"primary", "1", "1"}, "near": {"primary", "2", "1"}, "far": {"standby", "2", "1"}, "odd": {"standby", "2", "2"},
		} {
			mirrors := ledger.WithSite(map[string]map[string]string{"dc1": {"source.bootstrap": c.bootstrap, "acks": c.acks}}, c.site)
			require.NoError(t, s.writer.PutInstance(t.Context(), &ledger.Instance{
				ID:      id,
				Lease:   time.Now().Add(time.Hour),
				Mirrors: mirrors,
			}))
		}
		require.Eventually(t, func() bool { return len(s.view.Instances()) == 4 }, time.Minute, time.Millisecond)
		require.Equal(t, map[string][]string{
			"near": {"source.bootstrap"},
			"odd":  {"acks"},
		}, s.svc.differingInstances(Mirror{Name: "dc1", Fingerprint: own}))
	})
}

func TestALimitThatIsSetOverridesTheConfiguration(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		s := newStand(t)
		s.svc.o.MaxBytesPerSecond = func(string) int64 { return 7 }
		for value, want := range map[string]int64{"2MiB": 2 << 20, "0": 0, "config": 7} {
			got, err := s.svc.Set(t.Context(), SettingsRequest{Mirror: "dc1", MaxBytesPerSecond: value})
			require.NoError(t, err)
			require.Equal(t, want, got.MaxBytesPerSecond, value)
		}
		for _, bad := range []SettingsRequest{{MaxBytesPerSecond: "fast"}, {MaxBytesPerSecond: "1MiB", Topics: []string{"orders"}}, {}} {
			bad.Mirror = "dc1"
			_, err := s.svc.Set(t.Context(), bad)
			require.Equal(t, BadRequest, kind(t, err))
		}
	})
}
