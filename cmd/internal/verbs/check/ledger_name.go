package check

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// checkLedgerName warns if one of Lockstep's topics is or will be named __mirror_state, which was the ledger's name in earlier releases.
// Kafka plans to use that name itself.
//
// It also warns if Lockstep can't use the topic __lockstep_stops, which keeps a backup of the ledger's facts about failovers.
func (k *checker) checkLedgerName(ctx context.Context, s *checkedCluster, at ledger.TopicInfo) {
	const why = "which Kafka plans to take for a topic of its own (KIP-1279)"
	switch {
	case at.Name != ledger.FormerTopic:
		if former := ledger.DescribeTopic(ctx, s.adm, ledger.FormerTopic, at.Replicas); s.atLeastKafka44 && former.Err == nil && !former.IsInternal {
			k.add(Warn, s.where, "ledger's name", "an empty topic keeps earlier releases of Lockstep away from the name %s, %s",
				former.Name, why).
				advise("delete that topic just before you upgrade the brokers beyond Kafka 4.4")
		}
	case at.Err == nil:
		k.add(Warn, s.where, "ledger's name", "it is %s, %s", at.Name, why).
			advise("run %s before you upgrade the brokers beyond Kafka 4.4", problem.Run("ledger move"))
	default:
		k.add(Warn, s.where, "ledger's name", "it will be %s, %s, because the user lacks %s", at.Name, why, rights.Ledger()).
			advise("grant that before the first start")
	}

	const harm = "so topics that have failed over could not be rebuilt if the ledger were lost"
	stops := ledger.DescribeTopic(ctx, s.adm, ledger.FailoversTopic, at.Replicas)
	err := stops.Err
	if errors.Is(err, kerr.UnknownTopicOrPartition) {
		_, _, err = stops.ValidateCreate(ctx, s.adm)
	}
	switch {
	case errors.Is(err, kerr.TopicAuthorizationFailed),
		stops.Err == nil && brokerprobe.MissingRights(stops.TopicDetail, kmsg.ACLOperationRead, kmsg.ACLOperationWrite) != "":
		k.add(Warn, s.where, "rights", "the user needs %s, and lacks some of that, %s", rights.FailoverBackup(), harm)
	case brokerprobe.Refused(err):
		k.add(Warn, s.where, "ledger", "the brokers refuse the topic %s, %s: %v", stops.Name, harm, err)
	}
}
