package worlds

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/replication"
)

func (s *twoSites) awaitCause(topic string, want zeroloss.Cause) {
	s.Helper()
	s.await(2*time.Minute, func() error {
		var v verdict.Result
		if err := s.get(primary, "/v1/verdict", &v); err != nil {
			return err
		}
		for _, t := range v.ZeroLoss.Topics {
			if t.Name == topic && t.Cause == want && !t.Protected {
				return nil
			}
		}
		return fmt.Errorf("%+v", v.ZeroLoss)
	})
}

func TestATopicThatWasCreatedAgainIsNotProtected(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
		require.NoError(s, s.clusters[primary].DeleteTopic("t"))
		require.NoError(s, s.clusters[primary].CreateTopic("t", 1, nil))
		s.awaitCause("t", zeroloss.NotMirrored)
		s.await(2*time.Minute, func() error {
			if said, code := s.try(primary, "delete --topic t"); code != 0 {
				return fmt.Errorf("%s", said)
			}
			return nil
		})
		s.awaitProtected(primary, "t")
	})
}

// keepTwoInSync gives the brokers of both clusters the default that status asks for.
func keepTwoInSync(s *estate.Deployment) {
	for _, adm := range []*kadm.Client{s.Admin(s.Source), s.Admin(s.Destination)} {
		_, err := adm.AlterBrokerConfigs(s.Context(), []kadm.AlterConfig{{Name: replication.MinInSyncKey, Value: new("2")}})
		require.NoError(s, err)
	}
}

func TestStatusWatchesWhetherTheStandbyKeepsItsRecords(t *testing.T) {
	onPipeline(t, world.TwoSites, estate.Protected, func(s *estate.Deployment, c *estate.Workload) {
		const all = `2 topics protected now \(in, out\). Transactions are protected`
		c.Paused.Store(true)
		s.ExpectEventually("status", 0, "! 2 topics with min.insync.replicas=1 on new.*"+all)
		keepTwoInSync(s)
		s.ExpectEventually("status", 0, "^[^!✗]*"+all)

		unclean := func(adm *kadm.Client, value string) {
			_, err := adm.AlterTopicConfigs(s.Context(), []kadm.AlterConfig{{Name: replication.UncleanKey, Value: &value}}, "in")
			require.NoError(s, err)
		}
		unclean(s.Admin(s.Destination), "true")
		s.ExpectEventually("status --wide", 0,
			`1 topic not protected \(in\).*cluster new allows unclean leader elections.*only 1 of 2 topics.*Transactions are not protected`)
		unclean(s.Admin(s.Destination), "false")
		unclean(s.Admin(s.Source), "true")
		s.ExpectEventually("status", 0, "! 1 topic with unclean leader elections on old.*"+all)
	})
}
