package worlds

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// Partitions fail on one broker's word that their topic was created again, but the ledger notes a deletion only when all brokers agree.
// A switch that falls in between must wait for the note, and not be refused because the partitions are FAILED.
func TestASwitchWaitsUntilADeletionIsNoted(t *testing.T) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		s := estate.Start(w, estate.Options{
			Shape:   world.TwoSites,
			Topics:  []string{"alpha", "beta", "gamma"},
			Mirrors: []estate.Mirror{{Name: "dc1", Keys: estate.WithWaves()}},
		})
		s.ExpectEventually("status --check", 0, "of 3 topics")
		var sure atomic.Bool
		s.Source.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
			s.Source.KeepControl()
			q := req.(*kmsg.MetadataRequest)
			if sure.Load() || s.Source.CurrentNode() != 1 || len(q.Topics) != 1 || q.Topics[0].Topic == nil || *q.Topics[0].Topic != "alpha" {
				return nil, nil, false
			}
			return nil, kerr.NetworkException, true
		})
		_, err := s.Admin(s.Source).DeleteTopic(s.Context(), "alpha")
		require.NoError(s, err)
		require.NoError(s, s.Source.CreateTopic("alpha", 3, nil))
		s.ExpectEventually("describe --topic alpha", 0, "FAILED")
		time.Sleep(time.Minute) // each instance has synced its topics by then
		time.AfterFunc(5*time.Second, func() { sure.Store(true) })
		s.Expect("switch --to new", exitFailed, "alpha was deleted and created again on cluster old, so clients would get the old one")
		require.True(s, sure.Load(), "the switch has not waited")
	})
}

// replace deletes a topic at the source's brokers, and writes one record to a new one of its name.
func replace(s *estate.Deployment, topic string) {
	_, err := s.Admin(s.Source).DeleteTopic(s.Context(), topic)
	require.NoError(s, err)
	require.NoError(s, s.Source.CreateTopic(topic, 1, nil))
	require.NoError(s, s.Connect("stray", s.Source.Addr(0)).ProduceSync(s.Context(), &kgo.Record{Topic: topic, Value: []byte("new")}).FirstErr())
}

func TestW39ATopicThatWasCreatedAgainRefusesTheSwitch(t *testing.T) {
	for name, then := range map[string]func(*estate.Deployment){
		"mirrored anew": func(s *estate.Deployment) {
			s.Expect("delete --topic alpha", 0, "Deleted")
			s.ExpectEventually("switch --to new --check --wide", 0, "every partition is MIRRORING")
			s.Expect("switch --to new --json", 0, assured)
		},
		"forced": func(s *estate.Deployment) {
			require.NotContains(s, s.Expect("switch --to new --force --json", 0, "the new one's records stay behind"), "Nothing is missing")
		},
	} {
		t.Run(name, func(t *testing.T) {
			onTopics(t, world.TwoSites, estate.WithWaves(), func(s *estate.Deployment) {
				s.ExpectEventually("status --check", 0, "of 3 topics")
				replace(s, "alpha")
				s.ExpectEventually("switch --to new --check",
					exitFailed, "alpha was deleted and created again.*lockstep delete --topic alpha")
				s.Expect("switch --to new --json", exitFailed, `"refused"`)
				then(s)
			}, "alpha", "beta", "gamma")
		})
	}
}

// The copies may be the last ones, so the verdict advises a switch. That must work, and only that may leave the new records behind.
func TestW39ANameThatIsUsedAgainAfterALossRefusesTheSwitch(t *testing.T) {
	onTopics(t, world.TwoSites, estate.WithWaves(), func(s *estate.Deployment) {
		s.ExpectEventually("status --check", 0, "of 3 topics")
		_, err := s.Admin(s.Source).DeleteTopic(s.Context(), "beta")
		require.NoError(s, err)
		replace(s, "alpha")
		s.ExpectEventually("switch --to new --check", exitFailed, "has lost topic alpha and uses the name again")
		s.Expect("switch --to new --json", exitFailed, `"refused"`)
		s.ExpectEventually("status --check", exitNotNow, "lockstep switch .*--force")
		require.NotContains(s, s.Expect("switch --to new --force --json", 0, "the new one's records stay behind"), "Nothing is missing")
	}, "alpha", "beta", "gamma")
}

func TestAWaveWaitsForAnInputThatIsCopiedAnew(t *testing.T) {
	for after, code := range map[string]int{"10s": 0, "1h": exitFailed} {
		t.Run(after, func(t *testing.T) {
			keys := `topics: {include: [".*"], delete_after: ` + after + `}, waves: [{name: tools, clients: {ids: [tool]}}]`
			onTopics(t, world.TwoSites, keys, func(s *estate.Deployment) {
				s.ExpectEventually("status --check", 0, "of 3 topics")
				reader := s.Connect("tool", s.Front("dc1"), kgo.ConsumeTopics("alpha"))
				time.Sleep(5 * time.Second)
				reader.Close()
				replace(s, "alpha")
				s.ExpectEventually("describe --topic alpha", 0, "FAILED")
				s.Expect("switch --mirror tools --to new", code, map[int]string{
					0:          "Switched",
					exitFailed: "lockstep delete .*--topic alpha",
				}[code])
				if code == 0 {
					found := world.MeddleResult{Record: &kgo.Record{Topic: "alpha", Value: []byte("new")}}
					require.True(s, found.CanRead(s.Context(), s.Connect("tool", s.Front("dc1"))))
				}
			}, "alpha", "beta", "gamma")
		})
	}
}
