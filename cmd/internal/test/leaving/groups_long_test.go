//go:build long

//test:part detach

package leaving

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Each partition has offsets of its own, and several share a partition of the ledger. Another topic goes on being
// mirrored, although the rewrite fences its owner.
func TestManyPartitions(t *testing.T) {
	const topic, other, group, partitions = "many-left", "many-mirrored", "many/with a slash", 20
	ctx, s := newSite(t, "many-.*")
	source, commits := s.client(s.source), kadm.Offsets{}
	fill := func(topic string) {
		var records []*kgo.Record
		for i := range 50 * partitions {
			records = append(records, &kgo.Record{Topic: topic, Partition: int32(i / 50), Value: []byte(strconv.Itoa(i % 50))})
		}
		require.NoError(t, source.ProduceSync(ctx, records...).FirstErr())
	}
	for _, name := range []string{topic, other} {
		require.NoError(t, content.CreateTopic(ctx, s.source, name, partitions, nil))
		fill(name)
	}
	for p := range int32(partitions) {
		require.NoError(t, content.DeleteRecords(ctx, s.source, topic, p, int64(p)))
		commits.AddOffset(topic, p, int64(2*p), -1)
	}
	s.l.Launch()
	s.l.WaitCaughtUp(ctx, topic, partitions)
	for p := range int32(partitions) { // a write past the proxy makes each partition need a rewrite
		_, err := content.Produce(ctx, s.broker, topic, p, content.Batch(time.Now().UnixMilli(), "direct", "hidden"))
		require.NoError(t, err)
	}
	s.l.Verb(ctx, nil, "stop", "--topic", topic)
	require.NoError(t, s.adm.CommitAllOffsets(ctx, group, commits))
	s.detach(ctx, 0, "--topic", topic, "--rewrite", "--discard-hidden")
	translated, err := s.adm.FetchOffsets(ctx, group)
	require.NoError(t, err)
	fill(other)
	s.l.WaitCaughtUp(ctx, other, partitions)
	for p := range int32(partitions) {
		bare, err := oracle.Dump(ctx, s.broker, topic, p, oracle.ReadUncommitted)
		require.NoError(t, err)
		requireNumbers(t, bare, int(p), 50)
		requireNumbers(t, recordsFrom(bare, translated[topic][p].At), int(2*p), 50)
		require.Len(t, s.l.CompareRaw(ctx, other, p), 100)
	}
	s.l.Verb(ctx, nil, "stop", "--topic", other, "--timeout", "5m")
}

// A group that the command can't see or can't translate keeps it from starting.
func TestGroupsOutOfReach(t *testing.T) {
	const topic = "reach"
	ctx, s := newSite(t, topic)
	s.create(ctx, topic)
	s.migrateAsBefore(ctx, topic)
	s.l.Stop()
	s.commit(ctx, "secret", topic, 1004, 0)
	s.until(ctx, "the share group has an offset", func() bool {
		answers, err := s.adm.AlterShareGroupOffsets(ctx, "shared", offsetAt(topic, 4, -1))
		return err == nil && answers.Ok()
	})
	fails := func(why string) {
		s.until(ctx, "it says "+why, func() bool { // ACLs take a moment
			err := s.run(ctx, detach.Options{}, false, topic)
			require.Error(t, err)
			return strings.Contains(err.Error(), why)
		})
	}
	fails("would get every record again")
	_, err := s.adm.CreateACLs(ctx,
		kadm.NewACLs().Clusters().Allow("User:ANONYMOUS").AllowHosts("*").Operations(kadm.OpAll).ResourcePatternType(kadm.ACLPatternLiteral))
	require.NoError(t, err)
	for why, rule := range map[string]*kadm.ACLBuilder{
		"may hide groups":                kadm.NewACLs().Clusters(),
		`group "secret": grant Describe`: kadm.NewACLs().Groups("secret"),
	} {
		rule.Deny("User:ANONYMOUS").DenyHosts("*").Operations(kadm.OpDescribe).ResourcePatternType(kadm.ACLPatternLiteral)
		_, err := s.adm.CreateACLs(ctx, rule)
		require.NoError(t, err)
		fails(why)
		_, err = s.adm.DeleteACLs(ctx, rule)
		require.NoError(t, err)
		fails("would get every record again")
	}
}
