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

// The proxy does one of three things with each batch that the broker has locked for a share group member:
//   - It delivers a batch that clients may see (a visible batch).
//   - It acknowledges a hidden batch as a gap, so that the group skips the batch for good.
//   - It parks the batch if the ledger doesn't show yet whether the batch is hidden. The batch stays locked, and the member gets no records
//     of that partition meanwhile.
//
// Releasing a batch instead of parking it would not work. The broker would deliver it again for each request, and gives a record up after a
// few deliveries.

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
	// current is set if the ledger state above includes every ledger write from before the broker's response.
	current bool
	check   *nativeCheck // the check for lost records, or nil if no batch needs it
}

// shareBatch is a batch from a broker's ShareFetch response. At least one of its records is locked for the member. The proxy gives the
// batch its source offsets back before delivering it.
type shareBatch struct {
	batch protocol.Batch
	head  epoch.Batch
	// restored is the batch as the source has it, if the mirror has re-encoded it. runs then maps its offsets to the broker's. Both are nil
	// if the batch can't be read.
	restored []byte
	runs     []translate.OffsetRun
}

func (b *shareBatch) renumbered() bool {
	return b.head.Stamped && b.head.Flags&epoch.FlagRenumbered != 0
}

// recoded reports whether the mirror has re-encoded any of the batches. Such a batch can change its size when the proxy decodes it for the
// client.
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
			p.pastMirrored = !e.Stamped
		}
	}
	return g
}

// batchVisibility says whether a share group member may see a batch that the broker has locked for it. The proxy delivers a visible batch,
// and makes the group skip a hidden batch. A batch is undecided while the ledger doesn't show which of the two it is, and then stays
// locked.
type batchVisibility uint8

const (
	batchUndecided batchVisibility = iota
	batchVisible
	batchHidden
)

// visibilityOf decides whether a share group may see a batch, according to the partition's ledger state p. The caller sets current if it
// has read the ledger to its end since the broker returned the batch.
//
// A failed write of the mirror can leave a gap before a batch. A Fetch must stop at such a gap, but a share group need not. The batch still
// has the source's records, and the group gets the missing batches when the mirror writes them again.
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
		// The batch may still become visible. After a leader epoch change, the mirror writes some batches again, and only afterwards marks
		// them as visible in the ledger (H31).
	case current:
		// This instance has read the ledger to its end since the broker returned the batch. So no unread ledger entry can make the batch
		// visible.
		return placed, batchHidden
	}
	return placed, batchUndecided
}

// decode recovers the source's original batches from those that the mirror has re-encoded to close gaps between offsets. The work runs on a
// worker goroutine. The worker gets copies of the batches, because the response's buffer may be released before the worker finishes.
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

// loadLedgerState gets each partition's state from this instance's copy of the ledger. If that doesn't show for every batch whether it is
// visible or hidden, loadLedgerState reads the ledger to its end and gets the states again.
func (f *shareFetch) loadLedgerState(done func()) {
	load := func() (open bool) {
		for _, g := range f.acquired {
			// readSince applies only to ledger states that are read after it, so it must come before the next line.
			g.current = f.h.readSince(f.respondedAt)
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

// checkNewLeaders checks that the broker still has all records from before the failover (H4). Only a leader change can lose them. So a
// partition is checked only if its batches show a leader change since the failover.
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

// rangeSplitter sorts one partition's acquired offsets into two lists. Acquired offsets are those that the broker has locked for a share
// group member. Visible ranges are translated for the member, and hidden ranges are acknowledged as gaps. It works in the order of the
// broker's offsets.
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

// show processes the acquired offsets up to the end of the given range of visible records. Offsets within the range are delivered to the
// member. Remaining offsets before the range have no visible record, and are acknowledged as gaps. show reports whether the range had any
// acquired offsets.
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

// filterPart removes the hidden records from a partition's response, and translates the offsets of the rest. It returns the
// acknowledgements with which the proxy makes the group skip the hidden records.
//
// filterPart also remembers the delivered offsets, to translate the member's acknowledgements later. ok is false if that fails (see
// [unackedOffsets.add]).
func (f *shareFetch) filterPart(g *acquiredPart) (hidden []acknowledgement, ok bool) {
	a := g.response
	s := rangeSplitter{ranges: g.response.AcquiredRecords}
	if g.check != nil && g.check.code != 0 {
		a.ErrorCode = g.check.code
	}
	// The visible batches are moved together within the response's buffer. But if the mirror has re-encoded a batch, the decoded batch may
	// be larger, so a new buffer is needed.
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

// appendAcquired appends to records those batches that overlap the sorted offset ranges which a share group member has locked. The mirror
// can merge several source batches into one, and the proxy splits them again. The member may have locked records in only some of the
// resulting batches.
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

// parkedFor equals the default duration of a share group's record lock. If a visible batch could not be delivered, for example because it
// can't be decoded, the proxy keeps it locked for this long. It releases the batch earlier if the partition's log changes in the ledger.
const parkedFor = 30 * time.Second

// unpark settles the parked offsets, which the proxy has kept locked because it could neither deliver nor skip them. It returns a GAP
// acknowledgement for hidden records. For visible records it returns a RELEASE acknowledgement, so that the broker delivers them again. It
// returns nil while any of the offsets must stay locked.
func (f *shareFetch) unpark(p *sharePart) (acks []acknowledgement) {
	for _, k := range p.parked {
		what := ackGap
		// readSince applies only to ledger states that are read after it, so it must come before the next line.
		read := f.h.readSince(k.at)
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
