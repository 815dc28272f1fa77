package worlds

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

func TestARefusedRetentionIsAWarning(t *testing.T) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		s := estate.Start(w, estate.Options{
			Shape:   world.TwoSites,
			Topics:  []string{"alpha"},
			Mirrors: []estate.Mirror{{Name: "dc1", Keys: estate.WithWaves()}},
		})
		s.ExpectEventually("status --check", 0, "")
		s.Destination.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(req kmsg.Request) (kmsg.Response, error, bool) {
			s.Destination.KeepControl()
			r, resp := req.(*kmsg.IncrementalAlterConfigsRequest).Resources[0], req.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
			resp.Resources = []kmsg.IncrementalAlterConfigsResponseResource{
				{ResourceType: r.ResourceType, ResourceName: r.ResourceName, ErrorCode: kerr.InvalidConfig.Code},
			}
			return resp, nil, slices.ContainsFunc(r.Configs, func(c kmsg.IncrementalAlterConfigsRequestResourceConfig) bool {
				return c.Name == "retention.ms"
			})
		})
		_, err := s.Admin(s.Source).AlterTopicConfigs(s.Context(), []kadm.AlterConfig{
			{Name: "retention.ms", Value: new("2592000000")},
		}, "alpha")
		require.NoError(s, err)
		time.Sleep(70 * time.Second) // a topic outlasts one failed sync anyway
		require.NoError(s, s.Connect("writer", s.Front("dc1")).ProduceSync(s.Context(), &kgo.Record{Topic: "alpha", Value: []byte("after")}).FirstErr())
		s.ExpectEventually("verify", 0, "1 record")
		s.Expect("status", 0, "retention.ms=2592000000")
		require.Regexp(s, `differs\s+from\s+its\s+source\s+in\s+retention.ms`, s.Switch("dc1", "--to new"))
	})
}
