//go:build stories

package e2e_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// The verdict speaks only of records if the groups could not be checked in time.
const nothingMissing = "^(Nothing|No record) is missing: the source was asked at "

// A failover copies all records of a reachable source, and reports what it could not copy.
func TestStopTellsTheTruth(t *testing.T) {
	s := stopSite{
		t:   t,
		ctx: withTimeout(t, 6*time.Minute),
		src: testkafka.Start(t, testkafka.Options{Name: "source"}),
		dst: destination(t, 1),
	}
	for _, topic := range []string{"s-away", "s-paused", "s-new-grown", "s-txn", "s-writer", "s-now", "s-dead"} {
		s.create(topic, 1, 100, nil)
	}
	s.create("s-compacted", 1, 100, map[string]string{"cleanup.policy": "compact"})
	s.create("s-two-old", 12, 10, nil)
	s = s.launch("a")
	s.run("paused", stopPaused)
	s.run("new topic", stopNewTopic)
	s.run("open transaction", stopOpenTransaction)
	s.run("writer goes on", stopUnderWriter)
	s.run("now", stopNow)
	s.run("late on a compacted topic", lateCompacted)
	s.run("two instances", stopTwoInstances)
	s.run("destination was away", stopAfterOutage)
	s.run("dead source", stopDeadSource)
}

func stopAfterOutage(t *testing.T, s stopSite) {
	const topic = "s-away"
	s.mirrored(topic, 1, 100)
	require.NoError(t, s.dst.Kill(1))
	s.send(s.producer(), topic, 0, "new", 3000)
	require.NoError(t, s.dst.StartBroker(s.ctx, 1))
	until(s.ctx, t, "describe answers", func() bool {
		ps := s.Describe(s.ctx, topic)
		for _, p := range ps {
			require.Contains(t, []int64{-1, 3100 - p.DestinationOffset}, p.Lag)
		}
		return len(ps) > 0
	})
	_, last := s.failsOver("stop", "--topic", topic)
	require.Regexp(t, nothingMissing, last)
	s.equal(topic, 0, 3100)
}

func stopPaused(t *testing.T, s stopSite) {
	const topic = "s-paused"
	s.mirrored(topic, 1, 100)
	s.says("pause", "--topic", topic)
	s.send(s.producer(), topic, 0, "new", 299)
	s.waitGauge("lag_records", topic, 299)
	until(s.ctx, t, "describe shows the lag", func() bool { ps := s.Describe(s.ctx, topic); return len(ps) == 1 && ps[0].Lag == 299 })
	_, last := s.failsOver("failover", "--topic", topic)
	require.Regexp(t, nothingMissing, last)
	s.equal(topic, 0, 399)
	require.True(t, s.report("--topic", topic).Complete, "run again")
}

func stopNewTopic(t *testing.T, s stopSite) {
	s.mirrored("s-new-grown", 1, 100)
	s.create("s-new-topic", 1, 150, nil)
	_, err := admin(t, s.src).UpdatePartitions(s.ctx, 2, "s-new-grown")
	require.NoError(t, err)
	until(s.ctx, t, "the broker lists the new partition", func() bool { // The controller responds before the broker knows of it.
		topics, err := admin(t, s.src).ListTopics(s.ctx, "s-new-grown")
		return err == nil && len(topics["s-new-grown"].Partitions) == 2
	})
	s.send(s.producer(), "s-new-grown", 1, "new", 7)
	all, last := s.failsOver("stop", "--mirror", "dc1", "--regex", "s-new-.*")
	require.Regexp(t, nothingMissing, last)
	require.Contains(t, all, "clients can write to 3 partitions of 2 topics")
	s.equal("s-new-topic", 0, 150)
	s.equal("s-new-grown", 1, 7)

	s.create("s-named", 1, 5, nil)
	_, code := s.CLI(s.ctx, "stop", "--topic", "s-named", "--topic", "s-typo")
	require.Equal(t, 1, code)
	s.mirrored("s-named", 1, 5) // a mistyped name stops nothing
	s.create("s-named-too", 1, 6, nil)
	require.True(t, s.report("--topic", "s-named-too").Complete)
	s.equal("s-named-too", 0, 6)
}

func stopOpenTransaction(t *testing.T, s stopSite) {
	const topic = "s-txn"
	s.mirrored(topic, 1, 100)
	txn := s.producer(kgo.TransactionalID("s-open"), kgo.TransactionTimeout(10*time.Minute))
	require.NoError(t, txn.BeginTransaction())
	s.send(txn, topic, 0, "open", 3)
	s.send(s.producer(), topic, 0, "behind", 20)
	_, last := s.failsOver("stop", "--topic", topic)
	require.Equal(t, "Not here: 1 open transaction.", last)
	here := s.dump(s.Bootstrap(), topic, 0)
	require.Len(t, here, 120)
	require.EqualValues(t, 103, here[100].Offset)

	// It commits after all, and another one aborts.
	s.send(txn, topic, 0, "more", 2)
	all, _ := s.says("late", "append", "--topic", topic)
	require.Contains(t, all, "Appended 0 records.\n! s-txn-0: a transaction that is open on the source holds back 2 more offsets.")
	require.NoError(t, txn.EndTransaction(s.ctx, kgo.TryCommit))
	require.NoError(t, txn.BeginTransaction())
	s.send(txn, topic, 0, "aborted", 4)
	require.NoError(t, txn.EndTransaction(s.ctx, kgo.TryAbort))
	s.waitGauge("late_records", topic, 2+1+4+1)
	all, _ = s.says("late", "append", "--topic", topic)
	require.Equal(t, "Appended 5 records.\n", all)
	s.waitGauge("late_records", topic, 0)
	awaitMarkers(s.ctx, t, s.Bootstrap(), topic)
	require.ElementsMatch(t, s.contents(s.src.Bootstrap(), topic), s.contents(s.Bootstrap(), topic))
}

func stopUnderWriter(t *testing.T, s stopSite) {
	const topic = "s-writer"
	s.mirrored(topic, 1, 100)
	id, endWriter := s.keepWriting(topic)
	before := end(s.ctx, t, s.src.Bootstrap(), topic)
	all, last := s.failsOver("stop", "--topic", topic)
	require.Regexp(t, fmt.Sprintf(`Topic s-writer was still being written to on the source, at about [\d.]+ records a second, by producer id %d\.`, id), all)
	require.Regexp(t, "^Not here: .*what was written to s-writer on the source after", last)
	endWriter()
	s.send(s.producer(), topic, 0, "after", 24_830) // more than one transaction of an append holds
	r := s.report("--topic", topic)
	require.False(t, r.Complete)
	kept := r.Partitions[0].LastFailover.Offset
	require.GreaterOrEqual(t, kept, before)
	n := end(s.ctx, t, s.src.Bootstrap(), topic) - kept

	s.waitGauge("late_records", topic, n)
	all, _ = s.says("describe", "--topic", topic)
	require.Contains(t, all, fmt.Sprintf("the source has %d diverged offsets", n))
	require.Regexp(t, "`lockstep late list --topic s-writer --config /\\S*lockstep.yaml`", all)
	require.Regexp(t, `the source has records that the destination lacks.*topic=s-writer`, s.Log())
	all, _ = s.says("late", "--topic", topic)
	require.Contains(t, all, fmt.Sprintf("The source has %d records that this cluster lacks.", n))
	require.Regexp(t, "`lockstep late append --topic s-writer --config /.*lockstep.yaml`", all)

	// Two operators append at the same moment. One may be fenced, and tries again.
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() { s.CLI(s.ctx, "late", "append", "--topic", topic) })
	}
	wg.Wait()
	s.says("late", "append", "--topic", topic)
	all, _ = s.says("late", "append", "--topic", topic)
	require.Equal(t, fmt.Sprintf("Appended 0 records.\nEarlier runs have appended %d records.\n", n), all)
	awaitMarkers(s.ctx, t, s.Bootstrap(), topic)
	require.True(t, slices.Equal(s.contents(s.src.Bootstrap(), topic), s.contents(s.Bootstrap(), topic)), "each record once, in order")
	s.waitGauge("late_records", topic, 0)
}

func stopNow(t *testing.T, s stopSite) {
	const topic = "s-now"
	s.mirrored(topic, 1, 100)
	// The time is when a Fetch that got a response was sent. The Fetch that brings the second of these records is sent after the first has
	// come, however slow the machine is.
	began := time.Now()
	for end := int64(101); end <= 102; end++ {
		s.send(s.producer(), topic, 0, "early", 1)
		s.mirrored(topic, 1, end)
	}
	s.says("pause", "--topic", topic)
	s.send(s.producer(), topic, 0, "new", 2)
	written := time.Now()
	s.waitGauge("lag_records", topic, 2)
	_, last := s.failsOver("stop", "--topic", topic, "--now")
	require.Regexp(t, `^Not here: at least 2 offsets of the source\. This may be missing: what the source acknowledged after \S+ \(1 partition\)`, last)
	require.WithinRange(t, s.report("--topic", topic).Partitions[0].LastFailover.Heard,
		began, written, "the time is before the records that are not here")
	require.Len(t, s.dump(s.Bootstrap(), topic, 0), 102)
	all, _ := s.says("late", "export", "--topic", topic)
	var got []string
	for line := range strings.Lines(all) {
		var r struct {
			Offset int64
			Value  []byte
		}
		require.NoError(t, json.Unmarshal([]byte(line), &r))
		got = append(got, fmt.Sprintf("%d %s", r.Offset, r.Value))
	}
	require.Equal(t, []string{"102 new0", "103 new1"}, got)
	_, last = s.says("diverged", "--topic", topic)
	require.Equal(t, "Lockstep hides no diverged records.", last)

	// What was counted for one stop says nothing about the next.
	s.says("failback", "--topic", topic)
	_, last = s.failsOver("promote", "--topic", topic)
	require.Regexp(t, nothingMissing, last)
	s.equal(topic, 0, 104)
}

func lateCompacted(t *testing.T, s stopSite) {
	const topic = "s-compacted"
	require.True(t, s.report("--topic", topic).Complete)
	s.send(s.producer(), topic, 0, "new", 1)
	_, code := s.CLI(s.ctx, "late", "append", "--topic", topic)
	require.Equal(t, 1, code)
	require.Len(t, s.dump(s.Bootstrap(), topic, 0), 100)
	_, last := s.says("late", "append", "--topic", topic, "--compacted")
	require.Equal(t, "Appended 1 record.", last)
}

// The caller doesn't wait, so the instances have to finish the failover among themselves.
func stopTwoInstances(t *testing.T, s stopSite) {
	b := s.launch("b")
	e2e.Fleet{s.Lockstep, b.Lockstep}.WaitSpread(s.ctx, "s-two-old", 12)
	s.says("pause", "--topic", "s-two-old")
	cl := s.producer()
	for p := range int32(12) {
		s.send(cl, "s-two-old", p, "new", 30)
	}
	s.create("s-two-new", 12, 15, nil)
	b.says("stop", "--regex", "s-two-.*", "--no-wait")
	s.WaitState(s.ctx, "s-two-new", 12, "STOPPED")
	r := s.report("--regex", "s-two-.*")
	require.True(t, r.Complete)
	require.Len(t, r.Partitions, 24)
	for p := range int32(12) {
		s.equal("s-two-old", p, 40)
		s.equal("s-two-new", p, 15)
	}
}

func stopDeadSource(t *testing.T, s stopSite) {
	const topic = "s-dead"
	// The Fetch that brings the second record is sent after the first one has arrived.
	alive := time.Now()
	for end := range int64(2) {
		s.send(s.producer(), topic, 0, "new", 1)
		s.mirrored(topic, 1, 101+end)
	}
	require.NoError(t, s.src.Kill(1))
	killed := time.Now()
	s.waitGauge("lag_records", topic, "NaN")
	noticed := time.Now()
	require.Equal(t, "0", s.gauge("lag_known", topic))
	require.EqualValues(t, -1, s.Describe(s.ctx, topic)[0].Lag)
	var got struct{ Mirrors []control.MirrorStatus }
	until(s.ctx, t, "the source is away", func() bool {
		_, body, err := s.Get(s.ctx, "/v1/mirrors")
		return err == nil && json.Unmarshal([]byte(body), &got) == nil && len(got.Mirrors) == 1 && got.Mirrors[0].SourceUnreachableSince != nil
	})
	t.Logf("MEASURED: the lag was unknown %v after the kill, and the source away after %v", noticed.Sub(killed), time.Since(killed))
	require.WithinRange(t, *got.Mirrors[0].SourceUnreachableSince, alive, noticed, "away since it was last heard")
	require.EqualValues(t, -1, got.Mirrors[0].Lag)
	_, body, err := s.Get(s.ctx, "/v1/status")
	require.NoError(t, err)
	require.NotContains(t, body, `"lag": 0`)
	all, _ := s.says("status", "--wide")
	require.Regexp(t, `s-dead .*│ unknown +│ MIRRORING`, all)

	began := time.Now()
	_, last := s.failsOver("stop", "--topic", topic)
	t.Logf("MEASURED: the stop took %v", time.Since(began))
	require.Regexp(t, `^This may be missing: what the source acknowledged after \S+ \(1 partition\)`, last)
	v := s.report("--topic", topic).Partitions[0].Completeness
	require.WithinRange(t, v.AsOf, alive, noticed)
	require.Equal(t, control.Completeness{AsOf: v.AsOf, SourceEnd: 102}, *v)
}
