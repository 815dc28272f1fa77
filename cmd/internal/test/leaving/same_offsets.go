package leaving

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// SameOffsets tests a detach with same_offsets and two instances. The clients keep running through the detach, and then move to the brokers
// one by one.
func SameOffsets(t testing.TB, on Env) {
	const plain, txn, compacted, start = "same-plain", "same-txn", "same-compacted", 250_000
	ctx, s, fleet := newFilledMigration(t, on, "same-.*", 2)
	topics := []string{compacted, plain, txn}
	for _, topic := range topics {
		s.createAt(ctx, topic, 2, start)
		s.write(ctx, s.source, topic, 0, 10)
	}
	require.NoError(t, content.SetConfig(ctx, s.source, compacted, "cleanup.policy", "compact"))
	_, err := content.Produce(ctx, s.source, plain, 1, content.BatchOf(0, time.Now().UnixMilli(), 0, "a=a", "b=b", "c=c"))
	require.NoError(t, err)
	require.NoError(t, content.DeleteRecords(ctx, s.source, plain, 1, start+1)) // inside a batch
	for n := 10; n < 40; n += 5 {
		s.openTransaction(ctx, s.source, txn, n, n+5)(n != 20)
	}
	said, _ := s.l.CLI(ctx, "check", "--json")
	require.Regexp(t, `advances 6 partitions .* 2 topics .* by 200000 offsets more.* 1\.96 MB`, said)
	saysWhichKeep := func(said string) {
		require.Contains(t, said, "are kept for 1 topic: "+plain+`"`)
		require.Contains(t, said, "are not kept for 2 of 3 topics ("+compacted+", "+txn+")")
	}
	saysWhichKeep(said)

	for _, l := range fleet {
		l.Launch()
	}
	for _, topic := range topics {
		s.l.WaitState(ctx, topic, 2, "MIRRORING")
	}
	s.until(ctx, "the compacted topic has its configs", func() bool {
		have := s.configs(ctx, compacted)
		return strings.HasPrefix(have["cleanup.policy"], "compact ") && !strings.HasPrefix(have["retention.ms"], "-1 ")
	})
	said, _ = s.l.CLI(ctx, "check", "--json")
	saysWhichKeep(said)
	s.l.Verb(ctx, nil, "stop", "--regex", "same-.*", "--timeout", "5m")
	for p := range int32(2) {
		want, err := oracle.Dump(ctx, s.source, plain, p, oracle.ReadCommitted)
		require.NoError(t, err)
		have, err := oracle.Dump(ctx, s.broker, plain, p, oracle.ReadCommitted)
		require.NoError(t, err)
		have = recordsFrom(have, want[0].Offset)
		require.Equal(t, valuesOf(want), valuesOf(have))
		require.Equal(t, want[len(want)-1].Offset, have[len(have)-1].Offset, "a log without holes has the source's offsets")
	}
	byTime, err := s.adm.ListOffsetsAfterMilli(ctx, 1, plain)
	require.NoError(t, err)
	require.EqualValues(t, start, byTime[plain][0].Offset, "filler catches no look-up by time")

	other := fleet[1].Bootstrap()
	writers := map[string]*backgroundClient{
		plain: s.startProducer(ctx, s.proxy, plain, 1000, 5*time.Millisecond, false),
		txn:   s.startProducer(ctx, other, txn, 1000, 5*time.Millisecond, true),
	}
	member := s.startConsumer(ctx, other, "same-live", topics...)
	s.awaitProgress(ctx, writers[plain], writers[txn], member)
	s.until(ctx, "the group has committed in its idle partitions", func() bool {
		all, _ := s.adm.FetchOffsets(ctx, "same-live")
		return all[compacted][0].At > 0 && all[plain][1].At > 0
	})
	require.NoError(t, on.elect(txn))
	s.awaitProgress(ctx, writers[txn], member)
	mirrored := s.dump(ctx, s.proxy, txn)
	s.commit(ctx, "same-late", txn, mirrored[12].Offset, mirrored[11].LeaderEpoch)
	// These transactions stay open during the detach. They keep the member below the offset from which Lockstep and the brokers use the
	// same offsets.
	abort := s.openTransaction(ctx, s.proxy, txn, 100, 102)
	commit := s.openTransaction(ctx, s.proxy, txn, 102, 104)

	said, code := s.l.CLI(ctx, "detach", "--check", "--regex", "same-.*")
	require.Zero(t, code)
	const whichKeep = "The older records of " + compacted + ", " + txn +
		" have other offsets at the brokers, and the offsets of 1 topic stay the same."
	require.True(t, strings.HasPrefix(said, "Ready to detach: yes. No client has to stop. "+whichKeep+"\n"), said)
	require.LessOrEqual(t, strings.Count(said, "\n"), 4)
	reports := s.detach(ctx, 0, "--regex", "same-.*")
	require.Equal(t, []int64{0, 0}, reports[1].SameFrom)
	sameFrom := reports[2].SameFrom[0]
	require.Greater(t, sameFrom, int64(start+200_000))
	s.awaitProgress(ctx, writers[plain], writers[txn], member)

	stable, err := kadm.NewClient(s.client(s.proxy)).ListCommittedOffsets(ctx, txn)
	require.NoError(t, err)
	require.Less(t, stable[txn][0].Offset, int64(start+100_000), "the last stable offset lies below the level")
	waits := func(topic string) []detach.PartitionWait {
		return s.detach(ctx, 0, "--check", "--topic", topic)[0].Waits
	}
	s.until(ctx, "the check names the reader", func() bool {
		w := waits(txn)
		return w[0].Partition == 0 && slices.Equal(w[0].Readers, []string{"reader"})
	})
	require.Empty(t, waits(plain))
	said, _ = s.l.CLI(ctx, "detach", "--check", "--regex", "same-.*")
	require.True(t, strings.HasPrefix(said, "Detached: 3 topics. "+whichKeep), said)
	require.NotContains(t, said, "could skip", "neither franz-go's metadata nor that of Streams depends on the offset")
	require.True(t, waits(compacted)[0].NeedsRecord)
	require.NoError(t, on.elect(txn)) // The election makes the member validate its position, which is still below sameFrom.
	abort(kgo.TryAbort)
	commit(kgo.TryCommit)
	s.until(ctx, "only the partition without records is left", func() bool {
		w := waits(txn)
		return len(w) == 1 && w[0].Partition == 1 && w[0].NeedsRecord
	})

	// In its idle partitions, the running group now has committed offsets that are valid at the brokers.
	stored, err := s.adm.FetchOffsets(ctx, "same-live")
	require.NoError(t, err)
	require.Equal(t, reports[0].SameFrom[0], stored[compacted][0].At)
	stored.Each(func(o kadm.OffsetResponse) { require.EqualValues(t, -1, o.LeaderEpoch, o.Topic) })
	require.Equal(t, streamsMetadata, s.committed(ctx, "same-late", txn).Metadata)
	require.Contains(t, s.detach(ctx, 1, "--undo", "--topic", txn)[0].Obstacles[0], `group "same-late" stands at an offset of the brokers`)

	// A group that is far behind alternates between Lockstep and the brokers, every five records.
	var late []string
	for i := range 8 {
		late = append(late, s.readAndCommit(ctx, []string{s.proxy, s.broker}[i%2], "same-late", txn, 5)...)
	}
	require.Equal(t, valuesOf(s.dump(ctx, s.proxy, txn))[12:52], late)
	stored, err = kadm.NewClient(s.client(s.proxy)).FetchOffsets(ctx, "same-late")
	require.NoError(t, err)
	require.EqualValues(t, -1, stored[txn][0].LeaderEpoch, "the brokers' epoch must not reach a member here")

	s.awaitTrouble(ctx, verdict.KindClients, `"reader" at 127.0.0.1.*"writer" at `)
	moved := s.startConsumer(ctx, s.broker, "same-live", topics...)
	s.until(ctx, "the group has members on both sides", func() bool {
		groups, _ := s.adm.DescribeGroups(ctx, "same-live")
		return groups["same-live"].State == "Stable" && len(groups["same-live"].Members) == 2
	})
	member.stop()
	s.awaitProgress(ctx, moved)
	for topic, w := range writers {
		w.stop()
		direct := s.startProducer(ctx, s.broker, topic, 1_000_000, 5*time.Millisecond, topic == txn)
		s.awaitProgress(ctx, direct)
		direct.stop()
		s.requireReadOnce(ctx, topic, member, moved)
		s.requireAckedOffsets(ctx, topic, w)
	}
	s.requireReadOnce(ctx, compacted, member, moved)
	shown, bare := s.dump(ctx, s.proxy, txn), s.dump(ctx, s.broker, txn)
	require.Equal(t, contents(shown), contents(bare))
	for i, r := range shown {
		require.Equal(t, r.Offset >= sameFrom, r.Offset == bare[i].Offset, r)
	}
	require.NotContains(t, valuesOf(shown), "100")
	require.Contains(t, valuesOf(shown), "103")

	s.detach(ctx, 0, "--undo", "--topic", plain)
	require.Equal(t, detach.Attached, s.detach(ctx, 0, "--check", "--topic", plain)[0].State)
}

// readAndCommit connects to the address at, reads n records from the group's committed offset on, and commits the new offset at the same
// address.
func (s *migration) readAndCommit(ctx context.Context, at, group, topic string, n int) (values []string) {
	s.Helper()
	cl := s.client(at, kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	defer cl.Close()
	adm := kadm.NewClient(cl)
	stored, err := adm.FetchOffsets(ctx, group)
	require.NoError(s, err)
	cl.AddConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NoResetOffset().At(stored[topic][0].At)}})
	var last *kgo.Record
	for len(values) < n {
		fetches := cl.PollRecords(ctx, n-len(values))
		require.NoError(s, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) { values, last = append(values, string(r.Value)), r })
	}
	require.NoError(s, adm.CommitAllOffsets(ctx, group, offsetAt(topic, last.Offset+1, last.LeaderEpoch)))
	return values
}

// AFillIsInterrupted tests a restart and a failover during a fill, which a rate limit slows down.
func AFillIsInterrupted(t testing.TB, on Env) {
	const killed, stopped, start = "fill-killed", "fill-stopped", 1_000_003
	on.Mirror = []string{"max_bytes_per_second: 200KiB"}
	ctx, s, _ := newFilledMigration(t, on, "fill-.*", 1)
	s.createAt(ctx, killed, 1, start)
	s.createAt(ctx, stopped, 1, 20*start)
	require.NoError(t, content.SetConfig(ctx, s.source, stopped, "cleanup.policy", "compact"))
	s.write(ctx, s.source, killed, 0, 10)
	s.l.Launch()
	s.until(ctx, "both fills have begun", func() bool {
		ends, _ := s.adm.ListEndOffsets(ctx, killed, stopped)
		return ends[killed][0].Offset > 0 && ends[stopped][0].Offset > 0
	})
	s.awaitTrouble(ctx, verdict.KindFill, `\d+% done, [\d,]+ offsets to go`)
	said, _ := s.l.CLI(ctx, "switch", "--mirror", "dc1", "--check", "--json")
	require.Contains(t, said, "still being filled")
	s.l.Restart()

	s.l.CLI(ctx, "stop", "--now", "--topic", stopped)
	s.l.WaitState(ctx, stopped, 1, "STOPPED")
	require.Empty(t, s.dump(ctx, s.proxy, stopped))
	require.Empty(t, s.dump(ctx, s.broker, stopped))
	s.until(ctx, "the stopped topic is only compacted", func() bool {
		return strings.HasPrefix(s.configs(ctx, stopped)["cleanup.policy"], "compact ")
	})

	s.awaitSameOffsets(ctx, killed)

	// The source deletes records that the mirror has not copied yet, so the mirror begins again at a higher offset.
	s.l.Stop()
	s.write(ctx, s.source, killed, 10, 500)
	require.NoError(t, content.DeleteRecords(ctx, s.source, killed, 0, s.write(ctx, s.source, killed, 500, 510)))
	s.l.Launch()
	s.awaitSameOffsets(ctx, killed)

	// The topic had no holes when it was filled, so the fill left no room for the hole that this transaction's marker makes.
	s.openTransaction(ctx, s.source, killed, 510, 511)(kgo.TryCommit)
	s.write(ctx, s.source, killed, 511, 512)
	s.awaitTrouble(ctx, verdict.KindRoom, "more holes than")
	s.until(ctx, "the owner has left the copy, which a listener shows, to the operator", func() bool {
		said, _ = s.l.CLI(ctx, "switch", "--mirror", "dc1", "--check", "--json")
		return strings.Contains(said, "topic "+killed+" had more holes than there was room for")
	})
	s.l.Verb(ctx, nil, "stop", "--topic", killed)
	s.requireRefused(ctx, "partition 0 is 1 offset behind", "--topic", killed)
	require.False(t, s.detach(ctx, 0, "--translate", "--topic", killed)[0].KeepsOffsets)
}
