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
	"github.com/lockstep-kafka/lockstep/internal/ledger/rescue"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
)

// Reader reads the destination physically, with Lockstep's own credentials. It is not safe for concurrent use.
type Reader struct {
	cl      *kgo.Client
	stops   rescue.Failovers // nil until they are read
	connect Connect
	sources map[string]*source // by mirror
}

// Connect returns the options of a client of a mirror's source, which sees the offsets that clients see there.
type Connect func(ctx context.Context, mirror string) ([]kgo.Opt, error)

// source is a mirror's source. After an error it is not asked again, because each question could take long.
type source struct {
	*lookup
	err error
}

// NewReader returns a reader that uses cl, which must connect to the destination's brokers and not to a proxy. It calls connect
// only if a source has to be asked.
func NewReader(cl *kgo.Client, connect Connect) *Reader {
	return &Reader{cl: cl, connect: connect, sources: map[string]*source{}}
}

// Close closes the connections to the sources.
func (r *Reader) Close() {
	for _, s := range r.sources {
		if s.lookup != nil {
			s.cl.Close()
		}
	}
}

// Current scans a mirror partition for its dead records, while a mirror may run. view must follow the ledger.
func (r *Reader) Current(ctx context.Context, view *ledger.View, p *ledger.Partition) (*Partition, error) {
	out := &Partition{key: partkey.Of(p.Topic, p.Partition), log: writeback.LogOf(r.cl, p.Topic, p.Partition)}
	if p.Err != nil {
		return nil, fmt.Errorf("%s: %w", out.key, p.Err)
	}
	scan := func(rec *ledger.PartitionState) (*found, error) {
		if rec != p.Record {
			r.stops = nil // the change may have been a stop or a start
		}
		return r.scan(ctx, rec, out.log)
	}
	f, err := settled(p.Record, scan, func() (*ledger.PartitionState, error) { return newestRecord(ctx, view, out.key) })
	if err != nil {
		return nil, fmt.Errorf("%s: %w", out.key, err)
	}
	rec := f.branch.record
	if rec.State != epoch.StateStopped {
		f.onSource = func(ctx context.Context, id identity) (bool, error) { return r.onSource(ctx, rec.Mirror, out.key, id) }
	}
	if p.Record.Log.Open() != nil && Uncut(view, p) { // without a span, the scan has seen whether there are any records
		f.unjudged = ErrNotCompared
	}
	out.found = f
	return out, nil
}

func (r *Reader) onSource(ctx context.Context, mirror string, k partkey.Key, id identity) (has bool, _ error) {
	s := r.sources[mirror]
	if s == nil {
		s = r.dial(ctx, mirror)
		r.sources[mirror] = s
	}
	if s.err == nil {
		has, s.err = s.shows(ctx, k, nil, id)
	}
	return has, s.err
}

func (r *Reader) dial(ctx context.Context, mirror string) *source {
	opts, err := r.connect(ctx, mirror)
	if err != nil {
		return &source{err: err}
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return &source{err: err}
	}
	return &source{lookup: newLookup(cl)}
}

// mostScans is more than a failback with a rebuild needs.
const mostScans = 8

// settled scans a log until the partition's ledger entry, its Record, is the same before and after. The entry lists the spans, which are
// the stretches of the log that clients see. By an outdated entry, all batches of a newer span would seem hidden (dead), and be exported
// as diverged although clients read them.
func settled(rec *ledger.PartitionState, scan func(*ledger.PartitionState) (*found, error), newest func() (*ledger.PartitionState, error)) (*found, error) {
	for range mostScans {
		f, err := scan(rec)
		if err != nil || len(f.dead) == 0 {
			return f, err
		}
		now, err := newest()
		if err != nil {
			return nil, err
		}
		if sameSpans(rec, now) {
			return f, nil
		}
		rec = now
	}
	return nil, errors.New("its mirror began anew each time that the log was read: pause the topic, and run this command again")
}

// sameSpans reports whether a scan by ledger entry a still holds under the later entry b. Log.Open is the newest span, or nil.
func sameSpans(a, b *ledger.PartitionState) bool {
	x := a.Log.Open()
	y := b.Log.Open()
	switch {
	case a.Lineage != b.Lineage || a.Log.LastGen != b.Log.LastGen:
		return false // The log has begun a new history (Lineage), or the mirror has a new number for its batches (LastGen).
	case x == y:
		return true // Neither has any span, or they share the newest one.
	}
	return x != nil && y != nil && *x == *y
}

// ledgerWait bounds the wait for the ledger's end.
const ledgerWait = time.Minute

func newestRecord(ctx context.Context, view *ledger.View, k partkey.Key) (*ledger.PartitionState, error) {
	ctx, cancel := context.WithTimeout(ctx, ledgerWait)
	defer cancel()
	now, err := view.Sync(ctx, time.Now())
	if err != nil {
		return nil, err
	}
	p := now.Partition(k.Topic, k.Partition)
	// Without a Record, p only means that the partition's ledger entry can't be read if p.Err says so. Otherwise the entry is gone.
	if p == nil || (p.Record == nil && p.Err == nil) {
		return nil, errors.New("it was removed from the ledger while its log was read")
	}
	return p.Record, p.Err
}

func (r *Reader) scan(ctx context.Context, rec *ledger.PartitionState, physical writeback.Log) (*found, error) {
	id, compacted, err := r.look(ctx, rec.Topic)
	if err == nil && r.stops == nil {
		r.stops, err = rescue.ReadFailovers(ctx, r.cl)
	}
	if err != nil {
		return nil, err
	}
	return newScan(rec, r.stops.Of(id, rec.Partition), compacted).run(ctx, physical)
}

func (r *Reader) look(ctx context.Context, topic string) (_ ledger.ID, compacted bool, _ error) {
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

// Partition is the result of scanning a mirror partition.
type Partition struct {
	key   partkey.Key
	log   writeback.Log
	found *found
}

// Unknown returns the number of batches whose virtual offsets are unknown. They were written past the proxy, or belong to
// a native span whose description is gone.
func (p *Partition) Unknown() int { return p.found.unknown }

// Unjudged returns why the partition may have more diverged records than [Partition.Each] has found, or nil.
func (p *Partition) Unjudged() error { return p.found.unjudged }

// Each calls f for every diverged record in physical order, so the oldest history comes first. The record is valid only
// during the call.
func (p *Partition) Each(ctx context.Context, f func(Record) error) error {
	if err := p.found.each(ctx, p.log, f); err != nil {
		return fmt.Errorf("%s: %w", p.key, err)
	}
	return nil
}

// Ranges returns the diverged records, grouped by leader epoch.
func (p *Partition) Ranges(ctx context.Context) ([]Range, error) {
	var pts []point
	err := p.Each(ctx, func(r Record) error {
		pts = append(pts, point{v: r.Offset, time: r.Timestamp, epoch: r.Epoch, origin: r.Origin})
		return nil
	})
	return rangesOf(pts), err
}
