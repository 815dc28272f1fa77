package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// both isolation levels: through the proxy a mirror topic reads the same in both.
var levels = []oracle.Isolation{oracle.ReadUncommitted, oracle.ReadCommitted}

// SourceRecs is what a read_committed reader of the source gets: what every reader through the proxy has to get.
func (l *Lockstep) SourceRecs(ctx context.Context, topic string, partition int32) []oracle.Rec {
	l.t.Helper()
	recs, err := oracle.Dump(ctx, l.setup.Source.Bootstrap(), topic, partition, oracle.ReadCommitted)
	if err != nil {
		l.t.Fatal(err)
	}
	return recs
}

// WaitCaughtUp waits until ListOffsets through the proxy says that every partition has the source's last record. Nothing
// may be written to the source meanwhile. An end beyond the source's fails the test.
func (l *Lockstep) WaitCaughtUp(ctx context.Context, topic string, partitions int32) {
	l.t.Helper()
	l.waitEnds(ctx, topic, partitions, false)
}

// WaitCut is WaitCaughtUp after the source lost records: until Lockstep has seen that, it shows the old branch, whose
// end may lie beyond the source's.
func (l *Lockstep) WaitCut(ctx context.Context, topic string, partitions int32) {
	l.t.Helper()
	l.waitEnds(ctx, topic, partitions, true)
}

func (l *Lockstep) waitEnds(ctx context.Context, topic string, partitions int32, beyond bool) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	began := time.Now()
	defer func() { l.t.Logf("%s caught up after %.1fs", topic, time.Since(began).Seconds()) }()
	for p := range partitions {
		want, err := oracle.LiveEnd(ctx, l.setup.Source.Bootstrap(), topic, p)
		if err != nil {
			l.t.Fatal(err)
		}
		stable, err := oracle.ListOffset(ctx, l.setup.Source.Bootstrap(), topic, p, oracle.ReadCommitted, oracle.Latest)
		if err != nil {
			l.t.Fatal(err)
		}
		if err := l.waitEnd(ctx, topic, p, want, stable.Offset, beyond); err != nil {
			l.t.Fatalf("%v\n%s", err, l.LogTail(40))
		}
	}
}

// WaitSourceEnd waits until the copy shows the source's stable end, and returns it. Behind a last marker, that takes until the
// next checkpoint.
func (l *Lockstep) WaitSourceEnd(ctx context.Context, topic string, partition int32) int64 {
	l.t.Helper()
	end, err := oracle.ListOffset(ctx, l.setup.Source.Bootstrap(), topic, partition, oracle.ReadCommitted, oracle.Latest)
	if err != nil {
		l.t.Fatal(err)
	}
	at := l.Copy()
	await.Poll{Every: 100 * time.Millisecond, Limit: patience}.Until(ctx, l.t, "the source's end of "+topic, func() bool {
		shown, err := oracle.ListOffset(ctx, at, topic, partition, oracle.ReadCommitted, oracle.Latest)
		return err == nil && shown.Offset == end.Offset
	})
	return end.Offset
}

// WaitPosition waits until a partition has taken in the source's log up to an offset, which may lie behind markers
// and aborted records.
func (l *Lockstep) WaitPosition(ctx context.Context, topic string, partition int32, want int64) {
	l.t.Helper()
	l.wait(ctx, func(ctx context.Context) error {
		ps := l.Describe(ctx, topic)
		if slices.ContainsFunc(ps, func(p PartitionStatus) bool { return p.Partition == partition && p.DestinationOffset >= want }) {
			return nil
		}
		return fmt.Errorf("%s-%d isn't taken in up to %d: %+v", topic, partition, want, ps)
	})
}

// WaitMirroring waits until something of every partition is shown.
func (l *Lockstep) WaitMirroring(ctx context.Context, topic string, partitions int32) {
	l.t.Helper()
	var p int32
	l.wait(ctx, func(ctx context.Context) error {
		for ; p < partitions; p++ {
			if got, err := oracle.ListOffset(ctx, l.Copy(), topic, p, oracle.ReadUncommitted, oracle.Latest); err != nil || got.Offset <= 0 {
				return errors.Join(fmt.Errorf("nothing of %s-%d is shown", topic, p), err)
			}
		}
		return nil
	})
}

func (l *Lockstep) waitEnd(ctx context.Context, topic string, partition int32, want, most int64, beyond bool) error {
	return await.Poll{Every: 100 * time.Millisecond}.For(ctx, l.whileAlive(func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		switch got, err := oracle.ListOffset(ctx, l.Copy(), topic, partition, oracle.ReadUncommitted, oracle.Latest); {
		case err != nil:
			return fmt.Errorf("end of %s-%d: %w", topic, partition, err)
		case want <= got.Offset && got.Offset <= most: // markers behind the last record count with the next checkpoint
			return nil
		case got.Offset > most && !beyond:
			return await.Hopeless(fmt.Errorf("end of %s-%d: the proxy says %d, the source %d", topic, partition, got.Offset, most))
		default:
			return fmt.Errorf("end of %s-%d is %d, the source's %d", topic, partition, got.Offset, want)
		}
	}))
}

// CompareRaw compares the raw wire through the proxy with the source, in both isolation levels, and the log start.
// Quick: for use after every incident.
func (l *Lockstep) CompareRaw(ctx context.Context, topic string, partition int32) []oracle.Rec {
	l.t.Helper()
	want := l.SourceRecs(ctx, topic, partition)
	for _, iso := range levels {
		got, err := oracle.Dump(ctx, l.Copy(), topic, partition, iso)
		if err != nil {
			l.t.Fatalf("%s-%d %v: %v\n%s", topic, partition, iso, err, l.LogTail(40))
		}
		if d := oracle.Diff(want, got); d != "" {
			l.t.Fatalf("%s-%d through the proxy, %v: %s", topic, partition, iso, d)
		}
	}
	src, err := oracle.ListOffset(ctx, l.setup.Source.Bootstrap(), topic, partition, oracle.ReadCommitted, oracle.Earliest)
	if err != nil {
		l.t.Fatal(err)
	}
	got, err := oracle.ListOffset(ctx, l.Copy(), topic, partition, oracle.ReadCommitted, oracle.Earliest)
	if err != nil {
		l.t.Fatal(err)
	}
	// A log that begins with a hole (compacted) may show its start behind it.
	most := src.Offset
	if len(want) > 0 {
		most = want[0].Offset
	}
	if got.Offset < src.Offset || got.Offset > most {
		l.t.Fatalf("%s-%d starts at %d through the proxy, the source at %d, its first record is %d",
			topic, partition, got.Offset, src.Offset, most)
	}
	return want
}

// CompareAll compares the oracle and every client through the proxy with the source, in both isolation levels.
func (l *Lockstep) CompareAll(ctx context.Context, topic string) []oracle.Rec {
	l.t.Helper()
	want := l.CompareRaw(ctx, topic, 0)
	for _, iso := range levels {
		for _, r := range clients.Readers() {
			l.CompareClient(ctx, r, clients.Read{Topic: topic, Isolation: iso}, want)
		}
	}
	return want
}

// CompareClient reads through the proxy with one client and compares. Its reading has to end by itself.
func (l *Lockstep) CompareClient(ctx context.Context, r clients.Reader, read clients.Read, want []oracle.Rec) clients.Result {
	l.t.Helper()
	read.Bootstrap, read.Expect = l.Copy(), len(want)
	began := time.Now()
	defer func() {
		l.t.Logf("%s read %s (%v) in %.1fs", r.Name, read.Topic, read.Isolation, time.Since(began).Seconds())
	}()
	got, err := r.Read(ctx, read)
	if err != nil {
		l.t.Fatalf("%s, %v: %v\n%s", r.Name, read.Isolation, err, l.LogTail(40))
	}
	if d := oracle.Diff(r.Shown(want), got.Recs); d != "" {
		l.t.Fatalf("%s through the proxy, topic %s from %q, %v: %s", r.Name, read.Topic, read.From, read.Isolation, d)
	}
	if got.TimedOut() {
		l.t.Fatalf("%s through the proxy, topic %s from %q, %v: it did not reach the end", r.Name, read.Topic, read.From, read.Isolation)
	}
	return got
}
