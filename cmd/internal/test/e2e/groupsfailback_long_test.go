//go:build long

//test:part groups

package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
)

// The old source commits a transaction at offset 10 that the failover at 21 left out, so the failback truncates to 10. Groups up to 21 keep
// their offsets (R7). A group whose member lingers on the old source gets its progress all the same.
func TestGroupsAtFailback(t *testing.T) {
	const topic = "back"
	s := newGroupSite(t, "")
	s.ctx = withTimeout(t, time.Minute)
	primary := s.setup.Source.Bootstrap()
	s.topic(topic, 1, 10)
	txn := groupClient(t, primary, kgo.TransactionalID(topic), kgo.TransactionTimeout(10*time.Minute))
	require.NoError(t, txn.BeginTransaction())
	require.NoError(t, txn.ProduceSync(s.ctx, &kgo.Record{Topic: topic}).FirstErr())
	s.write(topic, 1, 10)
	s.commit("lingers", topic, 1, 5)
	member := groupClient(t, primary, kgo.ConsumerGroup("lingers"), kgo.ConsumeTopics(topic),
		kgo.DisableAutoCommit(), kgo.InstanceID("m"), kgo.SessionTimeout(10*time.Minute))
	require.NoError(t, member.PollRecords(s.ctx, 1).Err())
	member.Close()
	s.setup.Include = []string{topic}
	l := e2e.Start(t, &binary, s.setup)
	s.arrives("lingers", 1, 5)
	require.EqualValues(t, 21, failOver(s.ctx, t, l, e2e.Standby, topic).LMO)

	require.NoError(t, txn.EndTransaction(s.ctx, kgo.TryCommit))
	s.write(topic, 1, 5)
	for group, at := range map[string]int64{"inside": 15, "above": 25} {
		commitOffset(s.ctx, t, primary, group, topic, at, 0)
		commitOffset(s.ctx, t, primary, group+"-no-epoch", topic, at, -1)
	}
	for at := int64(21); at < 30; at++ {
		put(s.ctx, t, l.Front(), topic, at, "local")
	}
	commitOffset(s.ctx, t, l.Front(), "lingers", topic, 28, -1)

	s.here, s.there = s.there, s.here
	l.FailBack(s.ctx)
	s.arrives("above", 1, 21)
	s.arrives("above-no-epoch", 1, 21)
	require.Len(t, l.RequireSame(s.ctx, l.ReadAddr(s.setup.Source), l.Front(), topic, 0), 29)
	s.arrives("lingers", 1, 28) // Lockstep dismisses the members of the cluster that the clients have left
	require.True(t, s.stands("inside", 1, 15))
	require.True(t, s.stands("inside-no-epoch", 1, 15))
}
