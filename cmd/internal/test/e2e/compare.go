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

// isolationLevels lists both isolation levels. A mirrored topic must return the same records through the proxy at both levels.
var isolationLevels = []oracle.Isolation{oracle.ReadUncommitted, oracle.ReadCommitted}

// SourceRecs returns the records that a read_committed consumer gets from the source. Every consumer of the copy must get the same records
// through the proxy.
func (l *Lockstep) SourceRecs(ctx context.Context, topic string, partition int32) []oracle.Rec {
	l.t.Helper()
	recs, err := oracle.Dump(ctx, l.setup.Source.Bootstrap(), topic, partition, oracle.ReadCommitted)
	if err != nil {
		l.t.Fatal(err)
	}
	return recs
}

// WaitCaughtUp waits until ListOffsets through the proxy shows that every partition of the copy has the source's last record. Nothing may
// be written to the source meanwhile. The test fails if the copy's end offset is higher than the source's.
func (l *Lockstep) WaitCaughtUp(ctx context.Context, topic string, partitions int32) {
	l.t.Helper()
	l.waitEnds(ctx, topic, partitions, false)
}

// WaitTruncated is like WaitCaughtUp, for use after the source has lost records. The copy's end offset may be higher than the source's for
// a while, because Lockstep shows the lost records until it has noticed the loss.
func (l *Lockstep) WaitTruncated(ctx context.Context, topic string, partitions int32) {
	l.t.Helper()
	l.waitEnds(ctx, topic, partitions, true)
}

func (l *Lockstep) waitEnds(ctx context.Context, topic string, partitions int32, beyond bool) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	began := time.Now()
	defer func() { l.t.Logf("%s caught up after %.1fs", topic, time.Since(began).Seconds()) }()
	for p := range partitions {
		want, err := oracle.VisibleEnd(ctx, l.setup.Source.Bootstrap(), topic, p)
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

// WaitSourceEnd waits until the copy's last stable offset equals the source's, and returns that offset. If the source's log ends in a
// transaction marker, the wait lasts until Lockstep stores its next checkpoint in the ledger.
func (l *Lockstep) WaitSourceEnd(ctx context.Context, topic string, partition int32) int64 {
	l.t.Helper()
	end, err := oracle.ListOffset(ctx, l.setup.Source.Bootstrap(), topic, partition, oracle.ReadCommitted, oracle.Latest)
	if err != nil {
		l.t.Fatal(err)
	}
	at := l.CopyAddr()
	await.Poll{Every: 100 * time.Millisecond, Limit: waitLimit}.Until(ctx, l.t, "the source's end of "+topic, func() bool {
		shown, err := oracle.ListOffset(ctx, at, topic, partition, oracle.ReadCommitted, oracle.Latest)
		return err == nil && shown.Offset == end.Offset
	})
	return end.Offset
}

// WaitPosition waits until the mirror has processed a partition of the source up to the offset want. The offsets just below want may belong
// to transaction markers and aborted records, which are not copied.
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

// WaitMirroring waits until every partition of the copy has an end offset above 0.
func (l *Lockstep) WaitMirroring(ctx context.Context, topic string, partitions int32) {
	l.t.Helper()
	var p int32
	l.wait(ctx, func(ctx context.Context) error {
		for ; p < partitions; p++ {
			if got, err := oracle.ListOffset(ctx, l.CopyAddr(), topic, p, oracle.ReadUncommitted, oracle.Latest); err != nil || got.Offset <= 0 {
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
		switch got, err := oracle.ListOffset(ctx, l.CopyAddr(), topic, partition, oracle.ReadUncommitted, oracle.Latest); {
		case err != nil:
			return fmt.Errorf("end of %s-%d: %w", topic, partition, err)
		case want <= got.Offset && got.Offset <= most:
			// The copy's end offset includes markers after the last record only from the next checkpoint in the ledger on.
			return nil
		case got.Offset > most && !beyond:
			return await.Permanent(fmt.Errorf("end of %s-%d: the proxy says %d, the source %d", topic, partition, got.Offset, most))
		default:
			return fmt.Errorf("end of %s-%d is %d, the source's %d", topic, partition, got.Offset, want)
		}
	}))
}

// CompareRaw fetches a partition through the proxy with raw requests, at both isolation levels, and compares the records and the log start
// offset with the source's. It returns the source's records. CompareRaw is quick enough to be called after every fault.
func (l *Lockstep) CompareRaw(ctx context.Context, topic string, partition int32) []oracle.Rec {
	l.t.Helper()
	want := l.SourceRecs(ctx, topic, partition)
	for _, iso := range isolationLevels {
		got, err := oracle.Dump(ctx, l.CopyAddr(), topic, partition, iso)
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
	got, err := oracle.ListOffset(ctx, l.CopyAddr(), topic, partition, oracle.ReadCommitted, oracle.Earliest)
	if err != nil {
		l.t.Fatal(err)
	}
	// If compaction has left a hole at the beginning of the log, the proxy may report a log start offset up to the first record's offset.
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

// CompareAll reads partition 0 of a topic through the proxy, with raw requests and with every client library, at both isolation levels. It
// compares each result with the source's records, and returns the source's records.
func (l *Lockstep) CompareAll(ctx context.Context, topic string) []oracle.Rec {
	l.t.Helper()
	want := l.CompareRaw(ctx, topic, 0)
	for _, iso := range isolationLevels {
		for _, r := range clients.Readers() {
			l.CompareClient(ctx, r, clients.Read{Topic: topic, Isolation: iso}, want)
		}
	}
	return want
}

// CompareClient reads a topic through the proxy with one client library, and compares the records with want. The test also fails if the
// client times out before it reaches the end.
func (l *Lockstep) CompareClient(ctx context.Context, r clients.Reader, read clients.Read, want []oracle.Rec) clients.Result {
	l.t.Helper()
	read.Bootstrap, read.Expect = l.CopyAddr(), len(want)
	began := time.Now()
	defer func() {
		l.t.Logf("%s read %s (%v) in %.1fs", r.Name, read.Topic, read.Isolation, time.Since(began).Seconds())
	}()
	got, err := r.Read(ctx, read)
	if err != nil {
		l.t.Fatalf("%s, %v: %v\n%s", r.Name, read.Isolation, err, l.LogTail(40))
	}
	if d := oracle.Diff(want, got.Recs); d != "" {
		l.t.Fatalf("%s through the proxy, topic %s from %q, %v: %s", r.Name, read.Topic, read.From, read.Isolation, d)
	}
	if got.TimedOut() {
		l.t.Fatalf("%s through the proxy, topic %s from %q, %v: it did not reach the end", r.Name, read.Topic, read.From, read.Isolation)
	}
	return got
}
