package virtual

import (
	"bytes"
	"slices"
	"sort"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Each offset that the broker has acquired for a member is delivered, or acknowledged as a gap, or parked. A Fetch can
// pass over a batch and come back to it, but an acknowledgement is final. So only a batch that can never become live is
// acknowledged, and any doubt parks it: the member keeps the lock, and gets nothing of that partition until the ledger
// has decided. A release would use up one of the record's few deliveries with each request.

type acquiredRange = kmsg.ShareFetchResponseTopicPartitionAcquiredRecord

// acquired is what the broker has handed out of one mirror partition.
type acquired struct {
	part    *sharePart
	answer  *kmsg.ShareFetchResponseTopicPartition
	batches []shareBatch
	log     *ledger.Partition // nil if it is not known
	current bool              // see fateOf
	sound   *nativeCheck      // nil if no batch needs that
}

// shareBatch is a batch with an acquired offset.
type shareBatch struct {
	batch protocol.Batch
	head  epoch.Batch
	// A renumbered batch has these, unless it can't be read.
	restored []byte
	runs     []translate.Run
}

func (b *shareBatch) renumbered() bool {
	return b.head.Stamped && b.head.Flags&epoch.FlagRenumbered != 0
}

// recoded reports whether the client's batches may have other sizes than the broker's.
func (g *acquired) recoded() bool {
	return slices.ContainsFunc(g.batches, func(b shareBatch) bool { return b.renumbered() })
}

func newAcquired(p *sharePart, a *kmsg.ShareFetchResponseTopicPartition) *acquired {
	g := &acquired{part: p, answer: a}
	for rest, ranges := a.Records, a.AcquiredRecords; len(rest) > 0; {
		b, after, err := protocol.NextBatch(rest)
		if err != nil {
			break
		}
		e := logread.Header(b)
		for rest = after; len(ranges) > 0 && ranges[0].LastOffset < e.P; {
			ranges = ranges[1:]
		}
		if len(ranges) > 0 && ranges[0].FirstOffset < e.PEnd() {
			g.batches = append(g.batches, shareBatch{batch: b, head: e})
		}
	}
	return g
}

// fate is what becomes of an acquired batch.
type fate uint8

const (
	fateOpen fate = iota
	fateShown
	fateHidden
)

// fateOf judges a batch. current says that p has all that the ledger had when the broker handed the batch out.
//
// It needs no chain: a batch behind a gap has the source's records, and a group that gets it early skips nothing, because
// it gets the next generation too.
func fateOf(p *ledger.Partition, e epoch.Batch, current bool) (epoch.Placed, fate) {
	if p == nil {
		return epoch.Placed{}, fateOpen
	}

	l := p.Log
	open := l.Open()
	placed, verdict := l.Classify(e)
	switch {
	case verdict == epoch.Invalid:
	case e.P < open.PStart && e.PEpoch > open.PEpoch: // the destination has lost its tail, and the spans will change (H4)
	case verdict == epoch.Live && jump(l, e.P) == e.P:
		if !e.Stamped || placed.Epoch <= l.Chain.Newest() {
			return placed, fateShown
		}
	case e.P < open.PStart:
		return placed, fateHidden
	case rebuilt(p), p.Record.State == epoch.StateFailed:
	case e.PEnd() <= confirmed(p):
		return placed, fateHidden
	case verdict == epoch.DeadGeneration && e.Gen == l.LastGen: // the owner has reserved it, and stores its span after its batches (H31)
	case current: // otherwise it may belong to a span that this instance has yet to read
		return placed, fateHidden
	}
	return placed, fateOpen
}

// decode restores the renumbered batches on a worker. It works on copies, because the answer's buffer may be gone before
// it is done.
func (f *shareFetch) decode(done func()) {
	var jobs []*shareBatch
	for _, g := range f.got {
		for i := range g.batches {
			if b := &g.batches[i]; b.renumbered() {
				b.batch = bytes.Clone(b.batch)
				jobs = append(jobs, b)
			}
		}
	}
	if len(jobs) == 0 {
		done()
		return
	}
	f.h.work.offload(f.x, func() {
		r := protocol.NewRecoder(protocol.DefaultMaxOut)
		for _, b := range jobs {
			e := b.head
			whole, merged, err := logread.Restore(r, b.batch, e.V, e.Epoch)
			if merged {
				whole, err = r.ByAppendTime(whole, 0)
			}
			if err != nil {
				continue
			}
			b.runs, err = translate.Runs(r, b.batch, epoch.Placed{P: e.P, PEnd: e.PEnd(), V: e.V, Epoch: e.Epoch}, e.Flags)
			if err == nil {
				b.restored = whole
			}
		}
	}, done)
}

// learn takes the partitions' snapshots. If they leave a batch open, it first reads the ledger to its end.
func (f *shareFetch) learn(done func()) {
	look := func() (open bool) {
		for _, g := range f.got {
			g.current = f.h.readSince(f.answered) // before the snapshot, which must be at least as new
			g.log = f.h.shareLog(g.part)
			open = open || slices.ContainsFunc(g.batches, func(b shareBatch) bool {
				_, fate := fateOf(g.log, b.head, g.current)
				return fate == fateOpen
			})
		}
		return open
	}
	if !look() {
		done()
		return
	}
	f.h.reread(f.x, func(bool) {
		look()
		done()
	})
}

// vouch checks the native spans from which a later leader has handed out records (H4).
func (f *shareFetch) vouch(done func()) {
	var checks []*nativeCheck
	for _, g := range f.got {
		if g.log == nil || len(g.batches) == 0 {
			continue
		}
		if s := nativeSpan(g.log.Log); s != nil && g.batches[len(g.batches)-1].head.PEpoch > s.PEpoch {
			g.sound = &nativeCheck{key: g.part.key(), log: g.log}
			checks = append(checks, g.sound)
		}
	}
	f.h.sound(f.x, false, checks, done)
}

// sorter goes through a partition's acquired offsets in physical order.
type sorter struct {
	ranges []acquiredRange // what is left of the broker's
	shown  []acquiredRange
	runs   []translate.Run // the same offsets as shown
	hidden []acknowledgement
}

// below removes the acquired offsets below a physical offset, and calls each for their ranges.
func (s *sorter) below(end int64, each func(acquiredRange)) {
	for len(s.ranges) > 0 && s.ranges[0].FirstOffset < end {
		r := s.ranges[0]
		if r.LastOffset < end {
			s.ranges = s.ranges[1:]
		} else {
			r.LastOffset = end - 1
			s.ranges[0].FirstOffset = end
		}
		each(r)
	}
}

func (s *sorter) hide(r acquiredRange) {
	if n := len(s.hidden) - 1; n >= 0 && s.hidden[n].LastOffset+1 == r.FirstOffset {
		s.hidden[n].LastOffset = r.LastOffset
		return
	}
	s.hidden = append(s.hidden, acknowledgement{FirstOffset: r.FirstOffset, LastOffset: r.LastOffset, AcknowledgeTypes: []int8{ackGap}})
}

// show delivers the acquired offsets of a run, and hides those before it. It reports whether the run had any.
func (s *sorter) show(run translate.Run) (some bool) {
	s.below(run.P, s.hide)
	s.below(run.P+run.N, func(r acquiredRange) {
		p := r.FirstOffset
		v := run.V + r.FirstOffset - run.P
		n := r.LastOffset - r.FirstOffset + 1

		// A range joins the last one if it continues that in the client's offsets (V) and in the broker's (P). Both must have the same
		// delivery count, because a range has only one.
		i := len(s.runs) - 1
		continues := i >= 0 && s.runs[i].V+s.runs[i].N == v && s.runs[i].P+s.runs[i].N == p
		if continues && s.shown[i].DeliveryCount == r.DeliveryCount {
			s.runs[i].N = s.runs[i].N + n
			s.shown[i].LastOffset = v + n - 1
		} else {
			s.runs = append(s.runs, translate.Run{V: v, P: p, N: n})
			s.shown = append(s.shown, acquiredRange{FirstOffset: v, LastOffset: v + n - 1, DeliveryCount: r.DeliveryCount})
		}
		some = true
	})
	return some
}

// sort turns a partition's answer into the client's, and returns the acknowledgements of what it hides. It fails if the
// member can't hold the records.
func (f *shareFetch) sort(g *acquired) (hidden []acknowledgement, ok bool) {
	a := g.answer
	s := sorter{ranges: g.answer.AcquiredRecords}
	if g.sound != nil && g.sound.code != 0 {
		a.ErrorCode = g.sound.code
	}
	// The batches that are shown move up within the answer's buffer, unless one of them has another size now.
	records := a.Records[:0]
	from := int64(0)
	dead := 0
	if g.recoded() {
		records = make([]byte, 0, len(a.Records))
	}
	for i := range g.batches {
		b := &g.batches[i]
		s.below(b.head.P, s.hide) // the cleaner has removed these
		at, fate := fateOf(g.log, b.head, g.current)
		switch {
		case fate == fateOpen, a.ErrorCode != 0, fate == fateShown && b.renumbered() && b.restored == nil:
			s.below(b.head.PEnd(), func(r acquiredRange) {
				g.part.parked = append(g.part.parked, parked{b.head, r.FirstOffset, r.LastOffset, f.answered, logOf(g.log)})
			})
			continue
		case fate == fateHidden, at.V < from: // the latter repeats a batch
			dead++
		default:
			some := false
			for _, run := range b.restore(at) {
				run = clip(run, g.log.Log.Start, maxOffset)
				if run.N > 0 && s.show(run) {
					some = true
				}
			}
			from = at.VEnd
			if some {
				records = appendAcquired(records, b.restored, s.shown)
			}
		}
		s.below(b.head.PEnd(), s.hide)
	}
	if dead > 0 && f.h.count.Hidden != nil {
		f.h.count.Hidden(g.part.topic, g.part.partition, dead)
	}
	a.Records = records
	a.AcquiredRecords = s.shown
	return s.hidden, !slices.ContainsFunc(s.runs, func(r translate.Run) bool { return !g.part.held.add(r) })
}

// appendAcquired appends those of some batches that have an offset in one of the sorted ranges. A member may have locked
// only a few of the batches that are stored as one.
func appendAcquired(records, batches []byte, ranges []acquiredRange) []byte {
	for {
		b, rest, err := protocol.NextBatch(batches)
		if err != nil {
			return records
		}
		i := sort.Search(len(ranges), func(i int) bool { return ranges[i].LastOffset >= b.BaseOffset() })
		batches = rest
		if i < len(ranges) && ranges[i].FirstOffset < b.NextOffset() {
			records = append(records, b...)
		}
	}
}

// restore gives a live batch the form that it has on the source, and returns its offsets.
func (b *shareBatch) restore(at epoch.Placed) []translate.Run {
	if b.renumbered() {
		return b.runs
	}
	logread.RestoreHeader(b.batch, at.V, at.Epoch)
	b.restored = b.batch
	return []translate.Run{{V: at.V, P: at.P, N: at.PEnd - at.P}}
}

// parked is a range of physical offsets that a member has locked, and that could be neither delivered nor hidden.
type parked struct {
	head        epoch.Batch
	first, last int64
	at          time.Time
	under       *epoch.Log // nil if it was not known
}

func logOf(p *ledger.Partition) *epoch.Log {
	if p == nil {
		return nil
	}
	return p.Log
}

// parkedFor is how long a live batch stays parked while the ledger doesn't change. It is the default time of a lock.
const parkedFor = 30 * time.Second

// unpark returns the acknowledgements for a partition's parked offsets, once all of them are decided. Live records are
// released, so the broker hands them out again.
func (f *shareFetch) unpark(p *sharePart) (acks []acknowledgement) {
	for _, k := range p.parked {
		what := ackGap
		read := f.h.readSince(k.at) // before the snapshot, which must be at least as new
		now := f.h.shareLog(p)
		switch _, fate := fateOf(now, k.head, read); {
		case fate == fateOpen, fate == fateShown && now.Log == k.under && f.h.now().Sub(k.at) < parkedFor:
			return nil
		case fate == fateShown:
			what = ackRelease
		}
		acks = append(acks, acknowledgement{FirstOffset: k.first, LastOffset: k.last, AcknowledgeTypes: []int8{what}})
	}
	p.parked = nil
	return acks
}
