//go:build long

//test:part failover

package e2e_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// A source that responds in part, not at all, or for another topic doesn't block a failover, and the report says what happened.
func TestStopWithTroubledSource(t *testing.T) {
	src := testkafka.Start(t, testkafka.Options{Name: "source", Brokers: 2, Props: steady})
	s := stopSite{t: t, ctx: withTimeout(t, 6*time.Minute), src: src, dst: destination(t, 1)}
	_, err := admin(t, src).CreateTopic(s.ctx, 2, 1, nil, "s-half")
	require.NoError(t, err)
	for _, topic := range []string{"s-killed", "s-frozen", "s-deleted"} {
		s.create(topic, 1, 10, nil)
	}
	s = s.launch("a", "watch_after_stop: 0s")

	// Lockstep dies while it catches up. The next process finishes the failover.
	s.mirrored("s-killed", 1, 10)
	s.says("pause", "--topic", "s-killed")
	_, endWriter := s.keepWriting("s-killed")
	s.says("stop", "--topic", "s-killed", "--no-wait")
	s.Kill9()
	endWriter()
	s.send(s.producer(), "s-killed", 0, "new", 500)
	s.Launch()
	s.WaitState(s.ctx, "s-killed", 1, "STOPPED")
	require.True(t, s.report("--topic", "s-killed").Complete)
	s.equal("s-killed", 0, int(end(s.ctx, t, src.Bootstrap(), "s-killed")))
	require.Empty(t, s.gauge("late_records", "s-killed"), "the watch is off")

	s.run("append is killed", func(t *testing.T, s stopSite) {
		s.send(s.producer(), "s-killed", 0, "late", 100_000)
		before := end(s.ctx, t, s.dst.Bootstrap(), "s-killed")
		ctx, kill := context.WithCancel(s.ctx)
		done := make(chan struct{})
		go func() {
			defer close(done)
			s.CLI(ctx, "late", "append", "--topic", "s-killed")
		}()
		until(s.ctx, t, "a second transaction", func() bool { return end(s.ctx, t, s.dst.Bootstrap(), "s-killed") > before+10_001 })
		kill()
		<-done
		s.says("late", "append", "--topic", "s-killed")
		s.says("late", "append", "--topic", "s-killed")
		awaitMarkers(s.ctx, t, s.Bootstrap(), "s-killed")
		require.True(t, slices.Equal(s.contents(src.Bootstrap(), "s-killed"), s.contents(s.Bootstrap(), "s-killed")))
	})
	s.run("deleted topic", func(t *testing.T, s stopSite) {
		s.mirrored("s-deleted", 1, 10)
		_, err := admin(t, src).DeleteTopic(s.ctx, "s-deleted")
		require.NoError(t, err)
		s.waitGauge("lag_known", "s-deleted", 0)
		r := s.report("--topic", "s-deleted")
		require.False(t, r.Complete)
		require.Equal(t, "the source no longer has the partition; its records are kept here", r.Partitions[0].LastFailover.Why)
	})
	s.run("frozen", func(t *testing.T, s stopSite) {
		s.mirrored("s-frozen", 1, 10)
		for _, id := range []int{1, 2} {
			require.NoError(t, src.Pause(id))
			t.Cleanup(func() { require.NoError(t, src.Continue(id)) })
		}
		began := time.Now()
		s.waitGauge("lag_records", "s-frozen", "NaN")
		noticed := time.Now()
		_, last := s.failsOver("stop", "--topic", "s-frozen")
		t.Logf("MEASURED: the lag was unknown after %v, and the stop took %v", noticed.Sub(began), time.Since(noticed))
		require.Regexp(t, "^This may be missing: what the source acknowledged after", last)
	})
	s.run("half", func(t *testing.T, s stopSite) {
		s.mirrored("s-half", 2, 0)
		s.says("pause", "--topic", "s-half")
		s.send(s.producer(), "s-half", 0, "new", 4)
		dies, err := oracle.Lookup(s.ctx, src.Bootstrap(), "s-half", 1)
		require.NoError(t, err)
		require.NoError(t, src.Kill(int(dies.Leader)))
		_, last := s.failsOver("stop", "--topic", "s-half")
		require.Regexp(t, `This may be missing: what the source acknowledged after \S+ \(1 partition\)`, last)
		r := s.report("--topic", "s-half")
		require.EqualValues(t, 4-len(s.dump(s.Bootstrap(), "s-half", 0)), r.Partitions[0].Completeness.Missing)
		require.Equal(t, []bool{true, false}, []bool{
			r.Partitions[0].Completeness.SourceResponded, r.Partitions[1].Completeness.SourceResponded,
		})
	})
}

// TestLateEndsWithFailback: what the old source mirrors from here is not late,
// and must never be appended here again.
func TestLateEndsWithFailback(t *testing.T) {
	const topic = "s-back"
	s := stopSite{
		t:   t,
		ctx: withTimeout(t, 4*time.Minute),
		src: testkafka.Start(t, testkafka.Options{Name: "source"}),
		dst: destination(t, 1),
	}
	s.create(topic, 1, 3, nil)
	s.Lockstep = e2e.Start(t, &binary, e2e.Setup{Source: s.src, Destination: s.dst, Include: []string{topic}})
	s.mirrored(topic, 1, 3)
	s.FailOver(s.ctx, e2e.Standby)
	put(s.ctx, t, s.src.Bootstrap(), topic, 3, "late")
	s.waitGauge("late_records", topic, 1)
	put(s.ctx, t, s.Front(), topic, 3, "b3")
	put(s.ctx, t, s.Front(), topic, 4, "b4")

	s.FailBack(s.ctx)
	s.WaitState(s.ctx, topic, 1, "MIRRORING")
	all, _ := s.says("late", "append", "--all")
	require.Contains(t, all, "has mirrored it from here since")
	require.Regexp(t, `^Appended 0 records\.\n`, all)
	s.waitGauge("late_records", topic, "")

	// On the way back, the other side's record of its earlier stop is no failback.
	s.mirrored(topic, 1, 5)
	s.FailOver(s.ctx, e2e.Primary)
	put(s.ctx, t, s.dst.Bootstrap(), topic, 5, "b5")
	s.waitGauge("late_records", topic, 1)
	all, _ = s.says("late", "append", "--all")
	require.Regexp(t, `^Appended 1 record\.\n`, all)
}

// A source that has lost the end of its log gives old offsets to new records. These are diverged records, although they lie below the
// failover's offset.
func TestLateBelowTheStop(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	s := stopSite{t: t, ctx: ctx, src: uleSource(ctx, t), dst: destination(t, 1)}
	putAll(ctx, t, s.src, 0, "a", 5)
	s.Lockstep = e2e.Start(t, &binary, e2e.Setup{Older: e2e.WithoutFront, Source: s.src, Destination: s.dst, Include: []string{uleTopic}})
	beforeLoss(ctx, t, s.src)
	s.WaitCaughtUp(ctx, uleTopic, 1)
	require.EqualValues(t, 10, s.report("--all").Partitions[0].LastFailover.Offset)
	lose(ctx, t, s.src)
	s.waitGauge("late_records", uleTopic, 3)
	all, _ := s.says("late")
	require.Regexp(t, `ule +│ +0 │ +3 │ +5 │ +7 │`, all)
}
