package diverged

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
)

// Reader finds diverged records by reading the destination's logs directly from the brokers, with Lockstep's own credentials. It is not
// safe for concurrent use.
type Reader struct {
	cl        *kgo.Client
	failovers restore.Failovers // the stored descriptions of past failovers; nil until they are read
	connect   Connect
	sources   map[string]*sourceLookup // by mirror
}

// Connect is a function that returns the Kafka client options for a mirror's source cluster. A Reader uses it to look records up on the
// source, so the client must see the same offsets as the source's ordinary clients.
type Connect func(ctx context.Context, mirror string) ([]kgo.Opt, error)

// sourceLookup looks records up on a mirror's source cluster, and remembers the first error. After an error, the source is not queried
// again, because each query could take long.
type sourceLookup struct {
	*recordLookup
	err error
}

// NewReader returns a reader that uses cl, which must connect to the destination's brokers and not to a proxy. The reader calls connect
// only if it must query a source.
func NewReader(cl *kgo.Client, connect Connect) *Reader {
	return &Reader{cl: cl, connect: connect, sources: map[string]*sourceLookup{}}
}

// Close closes the connections to the sources.
func (r *Reader) Close() {
	for _, s := range r.sources {
		if s.recordLookup != nil {
			s.cl.Close()
		}
	}
}

// Scan reads a mirrored partition to find its hidden records. A mirror may be running meanwhile. view must keep reading the ledger during
// the call.
func (r *Reader) Scan(ctx context.Context, view *ledger.View, p *ledger.Partition) (*Partition, error) {
	out := &Partition{key: partkey.Of(p.Topic, p.Partition), log: writeback.LogOf(r.cl, p.Topic, p.Partition)}
	if p.Err != nil {
		return nil, fmt.Errorf("%s: %w", out.key, p.Err)
	}
	scan := func(state *ledger.PartitionState) (*scanResult, error) {
		if state != p.Record {
			r.failovers = nil // the ledger entry has changed, perhaps by a failover or a failback
		}
		return r.scan(ctx, state, out.log)
	}
	f, err := scanUntilStable(p.Record, scan, func() (*ledger.PartitionState, error) { return newestState(ctx, view, out.key) })
	if err != nil {
		return nil, fmt.Errorf("%s: %w", out.key, err)
	}
	state := f.history.state
	if state.State != epoch.StateStopped {
		f.onSource = func(ctx context.Context, id recordIdentity) (bool, error) {
			return r.onSource(ctx, state.Mirror, out.key, id)
		}
	}
	if p.Record.Log.Open() != nil && AwaitsTruncation(view, p) {
		// The mirror has yet to truncate this log, so the result is incomplete. If the ledger describes no part of the log yet,
		// scan.addBatch has already set the same error at the first record.
		f.incomplete = ErrNotCompared
	}
	out.result = f
	return out, nil
}

func (r *Reader) onSource(ctx context.Context, mirror string, k partkey.Key, id recordIdentity) (has bool, _ error) {
	s := r.sources[mirror]
	if s == nil {
		s = r.dial(ctx, mirror)
		r.sources[mirror] = s
	}
	if s.err == nil {
		has, s.err = s.isVisible(ctx, k, nil, id)
	}
	return has, s.err
}

func (r *Reader) dial(ctx context.Context, mirror string) *sourceLookup {
	opts, err := r.connect(ctx, mirror)
	if err != nil {
		return &sourceLookup{err: err}
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return &sourceLookup{err: err}
	}
	return &sourceLookup{recordLookup: newRecordLookup(cl)}
}

// maxScans is the maximum number of scans of one log. A scan is repeated if the partition's ledger entry has changed meanwhile. A failback
// changes the entry fewer times than this, even if it rebuilds a compacted log.
const maxScans = 8

// scanUntilStable repeats a scan until the partition's ledger entry lists the same visible ranges of the log (spans) before and after the
// scan. With an outdated entry, all batches of a newer range would seem hidden. They would be exported as diverged, although clients can
// read them.
func scanUntilStable(
	state *ledger.PartitionState,
	scan func(*ledger.PartitionState) (*scanResult, error),
	newest func() (*ledger.PartitionState, error),
) (*scanResult, error) {
	for range maxScans {
		f, err := scan(state)
		if err != nil || len(f.hidden) == 0 {
			return f, err
		}
		now, err := newest()
		if err != nil {
			return nil, err
		}
		if sameSpans(state, now) {
			return f, nil
		}
		state = now
	}
	return nil, errors.New("its mirror began anew each time that the log was read: pause the topic, and run this command again")
}

// sameSpans reports whether two versions of a partition's ledger entry make the same batches visible. If so, a search for hidden batches
// that used the older version a is still valid under the newer version b.
func sameSpans(a, b *ledger.PartitionState) bool {
	x := a.Log.Open()
	y := b.Log.Open()
	switch {
	case a.Lineage != b.Lineage || a.Log.LastGen != b.Log.LastGen:
		// Different batches may be visible now. A new Lineage means that a failback has truncated the log, or that the log was replaced. A
		// new LastGen means that the mirror has begun a new range of the log.
		return false
	case x == y:
		return true // Neither entry describes any range of the log, or both point to the same newest range.
	}
	return x != nil && y != nil && *x == *y
}

// ledgerWait limits the time for reading the ledger to its end.
const ledgerWait = time.Minute

func newestState(ctx context.Context, view *ledger.View, k partkey.Key) (*ledger.PartitionState, error) {
	ctx, cancel := context.WithTimeout(ctx, ledgerWait)
	defer cancel()
	now, err := view.Sync(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	p := now.Partition(k.Topic, k.Partition)
	// If p has neither a state nor an error, the partition's ledger entry has been deleted.
	if p == nil || (p.Record == nil && p.Err == nil) {
		return nil, errors.New("it was removed from the ledger while its log was read")
	}
	return p.Record, p.Err
}

func (r *Reader) scan(ctx context.Context, state *ledger.PartitionState, physical writeback.Log) (*scanResult, error) {
	id, compacted, err := r.describeTopic(ctx, state.Topic)
	if err == nil && r.failovers == nil {
		r.failovers, err = restore.ReadFailovers(ctx, r.cl)
	}
	if err != nil {
		return nil, err
	}
	return newScan(state, r.failovers.Of(id, state.Partition), compacted).run(ctx, physical)
}

func (r *Reader) describeTopic(ctx context.Context, topic string) (_ ledger.ID, compacted bool, _ error) {
	t, err := ask.Topic(ctx, r.cl, topic)
	if err != nil {
		return ledger.ID{}, false, fmt.Errorf("the topic on the destination: %w", err)
	}
	configs, err := ask.TopicConfigs(ctx, r.cl, topic)
	if err != nil {
		return ledger.ID{}, false, fmt.Errorf("configs of the topic: %w", err)
	}
	return ledger.ID(t.ID), configs[topic].Compacts(), nil
}

// Partition is the result of scanning one mirrored partition for diverged records. Its methods list these records.
type Partition struct {
	key    partkey.Key
	log    writeback.Log
	result *scanResult
}

// Unknown returns the number of batches whose offsets, as clients saw them, can't be determined. Either such a batch was written directly
// at the brokers. Or clients wrote it after a failover, and the topic __lockstep_stops no longer has that failover's offsets.
func (p *Partition) Unknown() int { return p.result.unknown }

// Incomplete returns the reason why the partition may have more diverged records than [Partition.Each] has found. It returns nil if the
// list is complete.
func (p *Partition) Incomplete() error { return p.result.incomplete }

// Each calls f for every diverged record, in the order of the broker's log, so the records that were written first come first. The record
// is valid only during the call.
func (p *Partition) Each(ctx context.Context, f func(Record) error) error {
	if err := p.result.each(ctx, p.log, f); err != nil {
		return fmt.Errorf("%s: %w", p.key, err)
	}
	return nil
}

// Ranges returns the diverged records, grouped by leader epoch.
func (p *Partition) Ranges(ctx context.Context) ([]Range, error) {
	var pts []recordSummary
	err := p.Each(ctx, func(r Record) error {
		pts = append(pts, recordSummary{v: r.Offset, time: r.Timestamp, epoch: r.Epoch, origin: r.Origin})
		return nil
	})
	return rangesOf(pts), err
}
