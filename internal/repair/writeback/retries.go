package writeback

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Retries finds the records of one partition that their producers have sent again after a failover, because the old
// cluster had stored them and never answered (H19). The zero value is ready. Call Want for every record, then search,
// and then ask Find.
//
// A retry has the producer id, producer epoch and sequence number of its first try, which is how a broker knows it too.
// The content must also be equal, because two clusters may give out the same id. A transaction's records are never
// sent again, because the other cluster's coordinator doesn't know the transaction.
type Retries struct {
	wanted map[sender]sequences
	epoch  int32 // the lowest leader epoch of the wanted records
	found  map[try][]Retry
	// resumed has the producers that have written here up to their last wanted record or beyond, or under a newer epoch. Each
	// writes in order, so none of their retries is still to come.
	resumed map[sender]bool
	epochs  map[int64][]int16 // of the wanted producers, by id
}

type sender struct {
	id    int64
	epoch int16
}

// sequences describes a producer's wanted records.
type sequences struct {
	first, last int32
	newest      time.Time // of their timestamps
}

type try struct {
	sender
	sequence int32
}

// Retry is a record that may have been sent again, at its place in the log that was searched.
type Retry struct {
	Offset  int64
	Epoch   int32
	Content Content
	// OnSource says that it was found on the mirror's source.
	OnSource bool

	// anyTime says that the broker has replaced the producer's timestamp, and that the id is known to be of another
	// cluster.
	anyTime bool
}

// Want adds a record to those that are searched for.
func (x *Retries) Want(r Record) {
	if !r.idempotent() {
		return
	}
	if x.wanted == nil {
		*x = Retries{
			wanted:  map[sender]sequences{},
			epoch:   math.MaxInt32,
			found:   map[try][]Retry{},
			resumed: map[sender]bool{},
			epochs:  map[int64][]int16{},
		}
	}
	who := sender{r.Producer.ID, r.Producer.Epoch}
	n := r.Producer.Sequence
	s, ok := x.wanted[who]
	if !ok {
		s = sequences{first: n, last: n}
		x.epochs[who.id] = append(x.epochs[who.id], who.epoch)
	}
	s.first = min(s.first, n)
	s.last = max(s.last, n)
	if r.Timestamp.After(s.newest) {
		s.newest = r.Timestamp
	}
	x.wanted[who] = s
	x.epoch = min(x.epoch, r.LeaderEpoch)
}

// since returns the virtual offset from which l may hold retries. A failover raises the leader epoch.
func (x *Retries) since(l *epoch.Log) int64 {
	v := l.Open().VStart
	for _, e := range l.Chain {
		if e.Epoch > x.epoch {
			return min(v, e.Start)
		}
	}
	return v
}

// Search looks through what clients have written to a STOPPED partition and can read there. physical is the partition
// at the brokers, and l its virtual log, or nil if it has none.
func (x *Retries) Search(ctx context.Context, physical Log, l *epoch.Log) error {
	if len(x.wanted) == 0 {
		return nil
	}
	if l == nil || l.Open() == nil {
		l = epoch.Adopt(nil, 0)
	}
	start, end, err := physical.Ends(ctx)
	for i := max(l.SpanAtV(x.since(l)), 0); i < len(l.Spans) && err == nil; i++ {
		s, to := l.Spans[i], end
		if i+1 < len(l.Spans) {
			to = min(to, l.Spans[i+1].PStart)
		}
		if s.Kind == epoch.Native {
			err = x.search(ctx, physical, max(start, s.PStart), to, false, func(b protocol.Batch) bool {
				_, live := Live(l, b)
				return live
			})
		}
	}
	return err
}

// SearchSource looks through what clients have written to the mirror's source, if they were there in between. The
// copies in l can't tell, because a stamp takes the producer's place.
func (x *Retries) SearchSource(ctx context.Context, there Log, l *epoch.Log) error {
	if len(x.wanted) == 0 || l.Open() == nil {
		return nil
	}
	from := x.since(l)
	to := int64(0)
	for i, s := range l.Spans[:len(l.Spans)-1] {
		if s.Kind == epoch.Mirrored {
			to = l.Spans[i+1].VStart
		}
	}
	if from >= to {
		return nil
	}
	start, end, err := there.Ends(ctx)
	if err != nil {
		return err
	}
	return x.search(ctx, there, max(from, start), min(to, end), true, func(protocol.Batch) bool { return true })
}

var errEnough = errors.New("every producer has gone on")

// search ends when every producer has gone beyond its wanted records, because each writes in order. counts reports whether clients can
// read a batch.
func (x *Retries) search(ctx context.Context, in Log, from, to int64, onSource bool, counts func(protocol.Batch) bool) error {
	beyond := map[sender]bool{}
	err := in.Batches(ctx, from, to, func(b protocol.Batch) error {
		who := sender{producers.ClientProducerID(b.ProducerID()), b.ProducerEpoch()}
		switch {
		case x.epochs[who.id] == nil || b.ProducerID() < 0:
			return nil // The batch has no producer id, or its producer has written none of the records that Want has added.
		case b.IsTransactional():
			return nil // A transaction's records are never sent again to another cluster.
		case !counts(b):
			return nil // A retry that clients can't read doesn't make up for the record.
		}

		for _, e := range x.epochs[who.id] {
			if e < who.epoch {
				x.resumed[sender{who.id, e}] = true
			}
		}
		s, wanted := x.wanted[who]
		if !wanted {
			return nil
		}
		first := b.BaseSequence()
		last := sequenceAt(b, b.LastOffsetDelta())
		if first > last || last >= s.last {
			x.resumed[who] = true
		}
		switch {
		case first > last: // the numbers wrap in this batch
		case last < s.first:
			return nil
		case first > s.last && first-s.last < math.MaxInt32/2:
			beyond[who] = true
			if len(beyond) == len(x.wanted) {
				return errEnough
			}
			return nil
		}
		return Records(b, 0, func(r Record) error {
			if p := r.Producer; p != nil && s.first <= p.Sequence && p.Sequence <= s.last {
				at := try{who, p.Sequence}
				again := Retry{r.Offset, r.LeaderEpoch, r.Content(), onSource, b.LogAppendTime() && b.ProducerID() != who.id}
				if !slices.Contains(x.found[at], again) { // a search may be repeated
					x.found[at] = append(x.found[at], again)
				}
			}
			return nil
		})
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// Find returns the retries of a record that the searches have met. A nil x has none.
func (x *Retries) Find(r Record) (all []Retry) {
	if x == nil || !r.idempotent() {
		return nil
	}
	for _, again := range x.found[try{sender{r.Producer.ID, r.Producer.Epoch}, r.Producer.Sequence}] {
		if c := r.Content(); c.digest == again.Content.digest && (again.anyTime || c.time == again.Content.time) {
			all = append(all, again)
		}
	}
	return all
}

// Live is [epoch.Log.Classify] for a physical batch. Like the proxy, it also heeds where a span's live batches end.
func Live(l *epoch.Log, b protocol.Batch) (epoch.Placed, bool) {
	pl, v := l.Classify(logread.Header(b))
	return pl, v == epoch.Live && (l.Spans[pl.Span].PEnd < 0 || pl.P < l.Spans[pl.Span].PEnd)
}
