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

// The proxy does one of three things with each offset that the broker has locked for a share group member: deliver it, acknowledge it as a
// gap, or keep it locked (park it). An acknowledgement is final, so the proxy acknowledges only a batch that can never become visible. In
// any doubt it parks the batch. The member then gets no records of that partition until the ledger shows whether the batch is visible.
// Releasing the batch instead would use up one of its few deliveries with each request.

// acquiredRange is a range of offsets in a ShareFetch response that the broker has locked for a share group member, with its delivery
// count.
type acquiredRange = kmsg.ShareFetchResponseTopicPartitionAcquiredRecord

// acquiredPart holds the batches of one mirror partition that the broker has locked for a share group member in one ShareFetch response. It
// also holds the ledger state that decides which of the batches the member may see.
type acquiredPart struct {
	part     *sharePart
	response *kmsg.ShareFetchResponseTopicPartition
	batches  []shareBatch
	log      *ledger.Partition // the partition's ledger state, or nil if it is unknown
	current  bool              // log includes every ledger write from before the broker's response
	check    *nativeCheck      // the check for lost records, or nil if no batch needs it
}

// shareBatch is a batch in a broker's ShareFetch response in which at least one record is locked for the member. The proxy uses it to
// convert the batch to its source form and offsets.
type shareBatch struct {
	batch protocol.Batch
	head  epoch.Batch
	// restored and runs are the source form and the offset mapping of a batch whose records the mirror has renumbered. They are nil if the
	// batch can't be read.
	restored []byte
	runs     []translate.OffsetRun
}

func (b *shareBatch) renumbered() bool {
	return b.head.Stamped && b.head.Flags&epoch.FlagRenumbered != 0
}

// recoded reports whether the client's batches may have other sizes than the broker's.
func (g *acquiredPart) recoded() bool {
	return slices.ContainsFunc(g.batches, func(b shareBatch) bool { return b.renumbered() })
}

func newAcquiredPart(p *sharePart, a *kmsg.ShareFetchResponseTopicPartition) *acquiredPart {
	g := &acquiredPart{part: p, response: a}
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

// batchVisibility says whether a batch that the broker has locked for a share group member is visible to clients, hidden, or still
// undecided. Accordingly, the proxy delivers the batch, acknowledges it as a gap, or keeps it locked.
type batchVisibility uint8

const (
	batchUndecided batchVisibility = iota
	batchVisible
	batchHidden
)

// visibilityOf decides whether a batch is visible. current says that p includes every ledger write from before the broker returned the
// batch.
//
// Unlike a Fetch, visibilityOf need not check whether an earlier batch is missing. A batch after such a gap still has the source's records.
// A share group that gets the batch early skips nothing, because it also gets the missing batches when the mirror writes them again.
func visibilityOf(p *ledger.Partition, e epoch.Batch, current bool) (epoch.Placed, batchVisibility) {
	if p == nil {
		return epoch.Placed{}, batchUndecided
	}

	l := p.Log
	open := l.Open()
	placed, verdict := l.Classify(e)
	switch {
	case verdict == epoch.Invalid:
	case e.P < open.PStart && e.PEpoch > open.PEpoch:
		// The destination has lost the end of its log, so the offset mapping in the ledger will change (H4).
	case verdict == epoch.Live && skipHiddenTail(l, e.P) == e.P:
		if !e.Stamped || placed.Epoch <= l.Chain.Newest() {
			return placed, batchVisible
		}
	case e.P < open.PStart:
		return placed, batchHidden
	case isRebuilding(p), p.Record.State == epoch.StateFailed:
	case e.PEnd() <= confirmedEnd(p):
		return placed, batchHidden
	case verdict == epoch.DeadGeneration && e.Gen == l.LastGen:
		// The batch may still become visible. The mirror has begun a new range of the log, and stores that range in the ledger only after
		// it has written the batches (H31).
	case current:
		// With an older copy of the ledger, the batch could belong to a new range of the log that this instance doesn't know yet.
		return placed, batchHidden
	}
	return placed, batchUndecided
}

// decode restores, on a worker goroutine, the source form of the batches whose records the mirror has renumbered. The worker gets copies of
// the batches, because the response's buffer may be released before the worker finishes.
func (f *shareFetch) decode(done func()) {
	var jobs []*shareBatch
	for _, g := range f.acquired {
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
			b.runs, err = translate.OffsetRuns(r, b.batch, epoch.Placed{P: e.P, PEnd: e.PEnd(), V: e.V, Epoch: e.Epoch}, e.Flags)
			if err == nil {
				b.restored = whole
			}
		}
	}, done)
}

// loadLedgerState gets each partition's state from this instance's copy of the ledger. If any batch is still undecided, it reads the ledger
// to its end and gets the states again.
func (f *shareFetch) loadLedgerState(done func()) {
	load := func() (open bool) {
		for _, g := range f.acquired {
			g.current = f.h.readSince(f.respondedAt) // This call must come first, so that g.log on the next line is at least as new.
			g.log = f.h.shareSnapshot(g.part)
			open = open || slices.ContainsFunc(g.batches, func(b shareBatch) bool {
				_, visibility := visibilityOf(g.log, b.head, g.current)
				return visibility == batchUndecided
			})
		}
		return open
	}
	if !load() {
		done()
		return
	}
	f.h.syncLedger(f.x, func(bool) {
		load()
		done()
	})
}

// checkNewLeaders checks that no records from before the failover were lost (H4). It checks only the partitions whose batches were written
// under a later leader than the one at the failover.
func (f *shareFetch) checkNewLeaders(done func()) {
	var checks []*nativeCheck
	for _, g := range f.acquired {
		if g.log == nil || len(g.batches) == 0 {
			continue
		}
		if s := nativeSpan(g.log.Log); s != nil && g.batches[len(g.batches)-1].head.PEpoch > s.PEpoch {
			g.check = &nativeCheck{key: g.part.key(), log: g.log}
			checks = append(checks, g.check)
		}
	}
	f.h.checkNative(f.x, false, checks, done)
}

// rangeSplitter splits the offset ranges that the broker has locked for a share group member in one partition into two lists. Visible
// ranges are translated for the member, and hidden ranges are acknowledged as gaps. It works in the order of the broker's offsets.
type rangeSplitter struct {
	ranges []acquiredRange // the broker's ranges that are not processed yet
	shown  []acquiredRange
	runs   []translate.OffsetRun // the ranges in shown, each with the broker's offset for it
	hidden []acknowledgement
}

// takeBelow removes the acquired offsets below end, and calls the function each for every removed range.
func (s *rangeSplitter) takeBelow(end int64, each func(acquiredRange)) {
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

func (s *rangeSplitter) hide(r acquiredRange) {
	if n := len(s.hidden) - 1; n >= 0 && s.hidden[n].LastOffset+1 == r.FirstOffset {
		s.hidden[n].LastOffset = r.LastOffset
		return
	}
	s.hidden = append(s.hidden, acknowledgement{FirstOffset: r.FirstOffset, LastOffset: r.LastOffset, AcknowledgeTypes: []int8{ackGap}})
}

// show adds the acquired offsets within run to the visible ranges, and hides the acquired offsets before run. It reports whether run had
// any acquired offsets.
func (s *rangeSplitter) show(run translate.OffsetRun) (some bool) {
	s.takeBelow(run.P, s.hide)
	s.takeBelow(run.P+run.N, func(r acquiredRange) {
		p := r.FirstOffset
		v := run.V + r.FirstOffset - run.P
		n := r.LastOffset - r.FirstOffset + 1

		// A range is merged with the previous range if it directly follows in both the client's offsets (V) and the broker's (P). The
		// delivery counts must also be equal, because a range has only one count.
		i := len(s.runs) - 1
		continues := i >= 0 && s.runs[i].V+s.runs[i].N == v && s.runs[i].P+s.runs[i].N == p
		if continues && s.shown[i].DeliveryCount == r.DeliveryCount {
			s.runs[i].N = s.runs[i].N + n
			s.shown[i].LastOffset = v + n - 1
		} else {
			s.runs = append(s.runs, translate.OffsetRun{V: v, P: p, N: n})
			s.shown = append(s.shown, acquiredRange{FirstOffset: v, LastOffset: v + n - 1, DeliveryCount: r.DeliveryCount})
		}
		some = true
	})
	return some
}

// filterPart rewrites a partition's response for the client, and returns the acknowledgements for the hidden records. ok is false if the
// records can't be added to the member's unacknowledged offsets.
func (f *shareFetch) filterPart(g *acquiredPart) (hidden []acknowledgement, ok bool) {
	a := g.response
	s := rangeSplitter{ranges: g.response.AcquiredRecords}
	if g.check != nil && g.check.code != 0 {
		a.ErrorCode = g.check.code
	}
	// The visible batches are moved to the front of the response's buffer, unless a batch has changed its size.
	records := a.Records[:0]
	from := int64(0)
	hiddenBatches := 0
	if g.recoded() {
		records = make([]byte, 0, len(a.Records))
	}
	for i := range g.batches {
		b := &g.batches[i]
		s.takeBelow(b.head.P, s.hide) // The log cleaner has removed the records at these offsets.
		at, visibility := visibilityOf(g.log, b.head, g.current)
		switch {
		case visibility == batchUndecided, a.ErrorCode != 0, visibility == batchVisible && b.renumbered() && b.restored == nil:
			s.takeBelow(b.head.PEnd(), func(r acquiredRange) {
				g.part.parked = append(g.part.parked, parkedRange{b.head, r.FirstOffset, r.LastOffset, f.respondedAt, logOf(g.log)})
			})
			continue
		case visibility == batchHidden, at.V < from: // If at.V < from, the batch repeats an earlier batch.
			hiddenBatches++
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
		s.takeBelow(b.head.PEnd(), s.hide)
	}
	if hiddenBatches > 0 && f.h.count.Hidden != nil {
		f.h.count.Hidden(g.part.topic, g.part.partition, hiddenBatches)
	}
	a.Records = records
	a.AcquiredRecords = s.shown
	return s.hidden, !slices.ContainsFunc(s.runs, func(r translate.OffsetRun) bool { return !g.part.unacked.add(r) })
}

// appendAcquired appends to records each batch that has an offset in one of the sorted ranges. The filter is needed because several source
// batches can be stored as one, and a member may have locked only some of them.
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

// restore gives a visible batch the form that it has on the source, and returns the mapping between its client-visible offsets and the
// broker's.
func (b *shareBatch) restore(at epoch.Placed) []translate.OffsetRun {
	if b.renumbered() {
		return b.runs
	}
	logread.RestoreHeader(b.batch, at.V, at.Epoch)
	b.restored = b.batch
	return []translate.OffsetRun{{V: at.V, P: at.P, N: at.PEnd - at.P}}
}

// parkedRange is a range of the broker's offsets that a share group member has locked, but that the proxy can neither deliver nor skip yet.
// The range stays locked until the ledger shows whether its batch is visible or hidden.
type parkedRange struct {
	head        epoch.Batch
	first, last int64
	at          time.Time
	under       *epoch.Log // the log's state in the ledger when the range was parked, or nil if it was unknown
}

func logOf(p *ledger.Partition) *epoch.Log {
	if p == nil {
		return nil
	}
	return p.Log
}

// parkedFor is how long the proxy keeps an undelivered, visible batch locked for a member while the ledger doesn't change. It equals the
// default duration of a share group's record lock.
const parkedFor = 30 * time.Second

// unpark returns the acknowledgements for the offsets that the proxy has kept locked without delivering them. It returns nil until each of
// those offsets is known to be visible or hidden. Visible records are released, so that the broker delivers them again.
func (f *shareFetch) unpark(p *sharePart) (acks []acknowledgement) {
	for _, k := range p.parked {
		what := ackGap
		read := f.h.readSince(k.at) // This call must come first, so that the ledger state on the next line is at least as new.
		now := f.h.shareSnapshot(p)
		switch _, visibility := visibilityOf(now, k.head, read); {
		case visibility == batchUndecided, visibility == batchVisible && now.Log == k.under && f.h.now().Sub(k.at) < parkedFor:
			return nil
		case visibility == batchVisible:
			what = ackRelease
		}
		acks = append(acks, acknowledgement{FirstOffset: k.first, LastOffset: k.last, AcknowledgeTypes: []int8{what}})
	}
	p.parked = nil
	return acks
}
