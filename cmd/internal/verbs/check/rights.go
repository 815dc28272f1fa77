package check

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// errLedgerReplicas means that too few brokers are up for the replicas of the ledger's topic.
var errLedgerReplicas = errors.New("it can't be created")

// checkLedgerRights tests the rights that Lockstep needs for the ledger and for the instances' consumer group. The only side effect is that
// a new cluster creates its internal topics, as it would for any client.
func (k *checker) checkLedgerRights(ctx context.Context, s *checkedCluster) {
	bad := false
	for _, try := range []struct {
		what  string
		right rights.Grant
		do    func(context.Context, *checkedCluster) error
	}{
		{"the group " + mirror.Group, rights.Instances(), tryInstancesGroup},
		{"the transactions of the ledger", rights.LedgerTransactions(), tryLedgerTxn},
		{"the ledger's topic", rights.Ledger(), k.checkLedgerTopic},
	} {
		tctx, cancel := context.WithTimeout(ctx, connectTimeout)
		err := try.do(tctx, s)
		cancel()
		switch {
		case err == nil:
		case errors.Is(err, kerr.GroupAuthorizationFailed), errors.Is(err, kerr.TransactionalIDAuthorizationFailed),
			errors.Is(err, kerr.TopicAuthorizationFailed), errors.Is(err, kerr.ClusterAuthorizationFailed):
			k.add(Fail, s.where, "rights", "nothing can be mirrored: the user needs %s: %v", try.right, err)
			bad = true
		case errors.Is(err, errLedgerReplicas):
			k.add(Fail, s.where, "ledger", "nothing can be mirrored: %s: %v", try.what, err).
				advise("bring the brokers up, or set destination.ledger_replication_factor")
			bad = true
		default:
			k.add(Fail, s.where, "ledger", "nothing can be mirrored: %s: %v", try.what, err)
			bad = true
		}
	}
	if !bad {
		k.add(OK, s.where, "ledger", "its topic, its transactions and the group %s may be used", mirror.Group)
	}
}

// checkSpoolRights warns if the user is missing rights on the spool topics. A broker lists a user's rights only for a topic that exists.
// Until a spool topic exists, only Create and Describe can be tested without changing the cluster.
func (k *checker) checkSpoolRights(ctx context.Context, s *checkedCluster) {
	prefix := rights.Spool().Name
	sample := prefix + "_check"
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	var lacks []string
	switch err := mirror.TrySpool(ctx, s.adm); {
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		lacks = append(lacks, "CREATE")
	case brokerprobe.Refused(err):
		k.add(Warn, s.where, "spool",
			"the brokers refuse to create the spool topic, so a failover may lose records that wait for an open transaction: %v", err)
	}
	if _, err := ask.Topic(ctx, s.cl, sample); errors.Is(err, kerr.TopicAuthorizationFailed) {
		lacks = append(lacks, "DESCRIBE")
	}
	all, _ := ask.MetadataQuery{All: true, Rights: true}.Send(ctx, s.cl) // other checks report a cluster that doesn't respond
	for _, t := range all.Topics.Sorted() {
		l := brokerprobe.MissingRights(t, kmsg.ACLOperationAlter, kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationDelete)
		if l != "" && strings.HasPrefix(t.Topic, prefix) {
			lacks = append(lacks, l)
			break
		}
	}
	if len(lacks) > 0 {
		k.add(Warn, s.where, "spool",
			"the user lacks %s on topics with the prefix %s, so a failover may lose records that wait for an open transaction",
			strings.Join(lacks, ", "), prefix).
			advise("grant %s", rights.Spool())
	}
}

func tryInstancesGroup(ctx context.Context, s *checkedCluster) error {
	return brokerprobe.Group(ctx, s.cl, mirror.Group)
}

func tryLedgerTxn(ctx context.Context, s *checkedCluster) error {
	return brokerprobe.Transaction(ctx, s.cl, ledger.TransactionalIDPrefix+"check")
}

// checkLedgerTopic checks the ledger's topic and the user's rights on it. If the topic doesn't exist yet, checkLedgerTopic checks that it
// can be created.
func (k *checker) checkLedgerTopic(ctx context.Context, s *checkedCluster) error {
	at, err := ledger.FindTopic(ctx, s.adm, k.c.Destination.LedgerReplicationFactor)
	if err != nil {
		return fmt.Errorf("topic %s: %w", at.Name, err)
	}
	k.checkLedgerName(ctx, s, at)
	t, rf := at.TopicDetail, at.Replicas
	switch {
	case errors.Is(t.Err, kerr.UnknownTopicOrPartition):
		_, refused, err := at.ValidateCreate(ctx, s.adm)
		if len(refused) > 0 && err == nil {
			k.add(Warn, s.where, "ledger", "the brokers refuse %s for the topic %s, which will do with their defaults",
				strings.Join(refused, ", "), at.Name)
		}
		switch {
		case errors.Is(err, kerr.TopicAlreadyExists):
		case errors.Is(err, kerr.InvalidReplicationFactor):
			return fmt.Errorf("%w with %d replicas: %w", errLedgerReplicas, rf, err)
		case err != nil:
			return fmt.Errorf("create it: %w", err)
		case rf < 3:
			k.add(Warn, s.where, "ledger",
				"the topic %s, without which mirrors are lost, will be created with %d of 3 replicas: "+
					"no more brokers are up, or destination.ledger_replication_factor says so", at.Name, rf)
		}
		return nil
	case t.Err != nil:
		return t.Err
	}
	for _, p := range t.Partitions.Sorted() {
		if n := len(p.Replicas); n < 3 {
			k.add(Warn, s.where, "ledger", "the topic %s, without which mirrors are lost, has %d of 3 replicas", at.Name, n).
				advise("raise them with kafka-reassign-partitions.sh")
			break
		}
	}
	lack := brokerprobe.MissingRights(t, kmsg.ACLOperationDescribe,
		kmsg.ACLOperationDescribeConfigs, kmsg.ACLOperationRead, kmsg.ACLOperationWrite)
	if lack != "" {
		return fmt.Errorf("%w: it lacks %s on topic %s", kerr.TopicAuthorizationFailed, lack, at.Name)
	}
	return ledger.CheckTopic(ctx, s.adm, t)
}
