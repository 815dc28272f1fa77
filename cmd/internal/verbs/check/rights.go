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
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// ledgerRights tests the rights that the ledger and the instances' group need. Its
// only side effect is that a new cluster creates its internal topics, as it would
// for any client.
func (k *checker) ledgerRights(ctx context.Context, s *side) {
	bad := false
	for _, try := range []struct {
		what  string
		right rights.Grant
		do    func(context.Context, *side) error
	}{
		{"the group " + mirror.Group, rights.Instances(), joinGroup},
		{"the transactions of the ledger", rights.LedgerTransactions(), endTxn},
		{"the ledger's topic", rights.Ledger(), k.ledgerTopic},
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
		default:
			k.add(Fail, s.where, "ledger", "nothing can be mirrored: %s: %v", try.what, err)
			bad = true
		}
	}
	if !bad {
		k.add(OK, s.where, "ledger", "its topic, its transactions and the group %s may be used", mirror.Group)
	}
}

// spoolRights warns if the user lacks rights on the spool topics. A broker lists
// a user's rights only for a topic that exists. Before there is one, only Create
// and Describe can be tested without a change to the cluster.
func (k *checker) spoolRights(ctx context.Context, s *side) {
	prefix := rights.Spool().Name
	sample := prefix + "_check"
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	var lacks []string
	switch err := mirror.TrySpool(ctx, s.adm); {
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		lacks = append(lacks, "CREATE")
	case trial.Refused(err):
		k.add(Warn, s.where, "spool",
			"the brokers refuse to create the spool topic, so a failover may lose records that wait for an open transaction: %v", err)
	}
	if _, err := ask.Topic(ctx, s.cl, sample); errors.Is(err, kerr.TopicAuthorizationFailed) {
		lacks = append(lacks, "DESCRIBE")
	}
	all, _ := ask.MetadataQuery{All: true, Rights: true}.Send(ctx, s.cl) // other steps report a cluster that does not answer
	for _, t := range all.Topics.Sorted() {
		l := trial.Lacking(t, kmsg.ACLOperationAlter, kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationDelete)
		if l != "" && strings.HasPrefix(t.Topic, prefix) {
			lacks = append(lacks, l)
			break
		}
	}
	if len(lacks) > 0 {
		k.add(Warn, s.where, "spool",
			"the user lacks %s on topics with the prefix %s, so a failover may lose records that wait for an open transaction: grant %s",
			strings.Join(lacks, ", "), prefix, rights.Spool())
	}
}

func joinGroup(ctx context.Context, s *side) error { return trial.Group(ctx, s.cl, mirror.Group) }

func endTxn(ctx context.Context, s *side) error {
	return trial.Transaction(ctx, s.cl, ledger.TransactionalIDPrefix+"check")
}

// ledgerTopic checks the rights on the ledger's topic, or validates its creation.
func (k *checker) ledgerTopic(ctx context.Context, s *side) error {
	at, err := ledger.FindTopic(ctx, s.adm, k.c.Destination.LedgerReplicationFactor)
	if err != nil {
		return fmt.Errorf("topic %s: %w", at.Name, err)
	}
	k.ledgerName(ctx, s, at)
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
			return fmt.Errorf("it can't be created with %d replicas: %w: bring the brokers up, or set destination.ledger_replication_factor", rf, err)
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
			k.add(Warn, s.where, "ledger",
				"the topic %s, without which mirrors are lost, has %d of 3 replicas: raise them with kafka-reassign-partitions.sh",
				at.Name, n)
			break
		}
	}
	lack := trial.Lacking(t, kmsg.ACLOperationDescribe, kmsg.ACLOperationDescribeConfigs, kmsg.ACLOperationRead, kmsg.ACLOperationWrite)
	if lack != "" {
		return fmt.Errorf("%w: it lacks %s on topic %s", kerr.TopicAuthorizationFailed, lack, at.Name)
	}
	return ledger.CheckTopic(ctx, s.adm, t)
}
