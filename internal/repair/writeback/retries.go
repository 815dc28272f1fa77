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

// Retries searches one partition for records that their producers have sent again after a failover. Producers do that if the former source
// stored a record but never responded (H19). When an operator has the former source's diverged records appended to the cluster in use, such
// a record must be left out, or it would appear twice. The zero value is ready for use. Call Want for every record, then Search, and then
// Find.
//
// A retry has the same producer id, producer epoch and sequence number as the first try, which is also how a broker recognises it. The
// content must be equal too, because two clusters may assign the same producer id. A transaction's records are never sent again, because
// the other cluster's coordinator doesn't know the transaction.
type Retries struct {
	wanted map[producerKey]sequenceRange
	epoch  int32 // the lowest leader epoch of the wanted records
	found  map[retryKey][]Retry
	// resumed holds the producers from which no more retries can arrive. A producer writes in order. So its retries are over when it
	// reaches the last sequence number that was passed to Want, or uses a newer producer epoch.
	resumed map[producerKey]bool
	epochs  map[int64][]int16 // epochs holds, by producer id, the producer epochs of the records whose retries are searched for.
}

// producerKey is a producer id with a producer epoch. It is the map key by which records are grouped by their producer.
type producerKey struct {
	id    int64
	epoch int16
}

// sequenceRange holds the lowest and highest sequence number, and the newest timestamp, of one producer's diverged records. Before Lockstep
// appends diverged records to the cluster in use, it checks whether their producer has already sent them there. Only this range of sequence
// numbers needs to be checked.
type sequenceRange struct {
	first, last int32
	newest      time.Time // the newest timestamp of the records
}

// retryKey is the producer id, producer epoch and sequence number of a record. A producer's retry has the same key as the original record,
// so found retries are stored under it.
type retryKey struct {
	producerKey
	sequence int32
}

// Retry describes a record that a producer may have sent again after a failover. It has the same producer and sequence number as a diverged
// record. If the content matches too, the diverged record must not be appended to the cluster in use.
type Retry struct {
	Offset  int64
	Epoch   int32
	Content Content
	// OnSource means that the retry was found on the mirror's source.
	OnSource bool

	// anyTime means that the retry matches the diverged record even if their timestamps differ. It is set if the broker has replaced the
	// producer's timestamp. The producer id must also be known to come from another cluster, which rules out an unrelated producer with the
	// same id.
	anyTime bool
}

// Want adds r to the records whose retries are searched for.
func (x *Retries) Want(r Record) {
	if !r.idempotent() {
		return
	}
	if x.wanted == nil {
		*x = Retries{
			wanted:  map[producerKey]sequenceRange{},
			epoch:   math.MaxInt32,
			found:   map[retryKey][]Retry{},
			resumed: map[producerKey]bool{},
			epochs:  map[int64][]int16{},
		}
	}
	who := producerKey{r.Producer.ID, r.Producer.Epoch}
	n := r.Producer.Sequence
	s, ok := x.wanted[who]
	if !ok {
		s = sequenceRange{first: n, last: n}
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

// searchStart returns the first offset at which producers may have sent the diverged records again. l is the partition's offset mapping
// from the ledger, and the result is in clients' numbering. A failover raises the leader epoch, so a retry has a higher epoch than its
// original record.
func (x *Retries) searchStart(l *epoch.Log) int64 {
	v := l.Open().VStart
	for _, e := range l.Chain {
		if e.Epoch > x.epoch {
			return min(v, e.Start)
		}
	}
	return v
}

// Search looks for producers' retries of the records that were passed to Want. It reads the visible records that clients have written to a
// STOPPED partition. physical reads the partition directly from the brokers. l is the partition's offset mapping from the ledger, or nil if
// it has none.
func (x *Retries) Search(ctx context.Context, physical Log, l *epoch.Log) error {
	if len(x.wanted) == 0 {
		return nil
	}
	if l == nil || l.Open() == nil {
		l = epoch.Adopt(nil, 0)
	}
	start, end, err := physical.Ends(ctx)
	for i := max(l.SpanAtV(x.searchStart(l)), 0); i < len(l.Spans) && err == nil; i++ {
		s, to := l.Spans[i], end
		if i+1 < len(l.Spans) {
			to = min(to, l.Spans[i+1].PStart)
		}
		if s.Kind == epoch.Native {
			err = x.search(ctx, physical, max(start, s.PStart), to, false, func(b protocol.Batch) bool {
				_, visible := Visible(l, b)
				return visible
			})
		}
	}
	return err
}

// SearchSource is like Search, but looks for producers' retries on the mirror's source. The clients may have used that cluster after the
// records diverged. The mirrored copies of their writes can't be searched instead, because the mirror overwrites the producer fields in a
// batch's header.
func (x *Retries) SearchSource(ctx context.Context, source Log, l *epoch.Log) error {
	if len(x.wanted) == 0 || l.Open() == nil {
		return nil
	}
	from := x.searchStart(l)
	to := int64(0)
	for i, s := range l.Spans[:len(l.Spans)-1] {
		if s.Kind == epoch.Mirrored {
			to = l.Spans[i+1].VStart
		}
	}
	if from >= to {
		return nil
	}
	start, end, err := source.Ends(ctx)
	if err != nil {
		return err
	}
	return x.search(ctx, source, max(from, start), min(to, end), true, func(protocol.Batch) bool { return true })
}

var errSearchDone = errors.New("every producer has gone on")

// search reads the offsets [from, to), and collects the records that have the producer and the sequence number of a diverged record.
// Producers write in order, so the search ends early once every producer is beyond the sequence numbers of its diverged records. visible
// reports whether clients can read a batch.
func (x *Retries) search(ctx context.Context, in Log, from, to int64, onSource bool, visible func(protocol.Batch) bool) error {
	beyond := map[producerKey]bool{}
	err := in.Batches(ctx, from, to, func(b protocol.Batch) error {
		who := producerKey{producers.ClientProducerID(b.ProducerID()), b.ProducerEpoch()}
		switch {
		case x.epochs[who.id] == nil || b.ProducerID() < 0:
			return nil // The batch has no producer id, or its producer has written none of the records that Want has added.
		case b.IsTransactional():
			return nil // A transaction's records are never sent again to another cluster.
		case !visible(b):
			// Ignore a retry that clients can't read. The diverged record must still be appended, or clients would never get it.
			return nil
		}

		for _, e := range x.epochs[who.id] {
			if e < who.epoch {
				x.resumed[producerKey{who.id, e}] = true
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
		case first > last: // the sequence numbers wrap around in this batch
		case last < s.first:
			return nil
		case first > s.last && first-s.last < math.MaxInt32/2:
			beyond[who] = true
			if len(beyond) == len(x.wanted) {
				return errSearchDone
			}
			return nil
		}
		return Records(b, 0, func(r Record) error {
			if p := r.Producer; p != nil && s.first <= p.Sequence && p.Sequence <= s.last {
				at := retryKey{who, p.Sequence}
				again := Retry{r.Offset, r.LeaderEpoch, r.Content(), onSource, b.LogAppendTime() && b.ProducerID() != who.id}
				if !slices.Contains(x.found[at], again) { // a search may be repeated
					x.found[at] = append(x.found[at], again)
				}
			}
			return nil
		})
	})
	if errors.Is(err, errSearchDone) {
		return nil
	}
	return err
}

// Find returns the retries of r that the searches have found. It returns nil if x is nil.
func (x *Retries) Find(r Record) (all []Retry) {
	if x == nil || !r.idempotent() {
		return nil
	}
	for _, again := range x.found[retryKey{producerKey{r.Producer.ID, r.Producer.Epoch}, r.Producer.Sequence}] {
		if c := r.Content(); c.digest == again.Content.digest && (again.anyTime || c.time == again.Content.time) {
			all = append(all, again)
		}
	}
	return all
}

// Visible returns the offsets and the leader epoch that clients see for a batch from the broker, and whether the batch is visible. The
// ledger divides a log into ranges, and may store the broker's offset at which a range's visible batches end (PEnd). Like the proxy,
// Visible treats a batch between that offset and the next range as hidden. [epoch.Log.Classify] doesn't check that.
func Visible(l *epoch.Log, b protocol.Batch) (epoch.Placed, bool) {
	pl, v := l.Classify(logread.Header(b))
	return pl, v == epoch.Live && (l.Spans[pl.Span].PEnd < 0 || pl.P < l.Spans[pl.Span].PEnd)
}
