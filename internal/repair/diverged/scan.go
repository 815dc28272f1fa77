package diverged

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/rescue"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Origin says how a diverged record came here.
type Origin string

// These are the possible origins.
const (
	Mirrored Origin = "mirrored" // from the source
	Native   Origin = "native"   // written here by a client, while STOPPED
	Direct   Origin = "direct"   // written past the proxy, while mirrored; it has the brokers' offset and epoch -1
	Late     Origin = "late"     // still on the source, beyond a stop
)

// place is where a batch lies or lay in a virtual log.
type place struct {
	v, vEnd int64
	epoch   int32 // as it was shown
	origin  Origin
}

// dead is a batch that Lockstep hides from clients. Those that it shows are live.
type dead struct {
	place
	p int64 // physical base offset
	// earlier says that it belongs to a log that the present one has replaced as a whole.
	earlier bool
	adopted bool // it was written before Lockstep took the topic over
	kept    bool // the start that followed it has kept it

	undone bool   // its transaction was aborted, or has not ended
	marker *place // of the commit of its transaction
}

// scan takes a partition's physical batches in order, and collects where the live and the dead ones lie.
type scan struct {
	*found
	walker *epoch.Walker
	zone   *zone
	stops  []*rescue.Failover // that begin after the batches so far, oldest first
	open   map[int64][]int    // transactional dead batches not decided yet, by producer id
	err    error
}

// zone is a stretch of the log that clients have written, and that the ledger may have forgotten. It tells at which offsets they saw its
// batches.
//
// The ledger describes a log as a list of stretches, called spans. Clients have written the native ones, and the mirror the others. Only
// the mirror's batches are stamped, which means that their headers carry the source's offset and a generation. That is a counter, and a
// mirrored span shows only the batches of its own generation.
type zone struct {
	start   int64 // physical
	o       epoch.Opening
	end     int64 // physical, or 0 if only the ledger's spans tell it
	adopted bool
}

// newScan returns a scan that begins at a partition's physical log start. stops are the partition's descriptions. If
// compacted is set, it tolerates gaps, because the cleaner may have removed batches.
func newScan(r *ledger.PartitionState, stops []*rescue.Failover, compacted bool) *scan {
	// The chain has collapsed at the log start, and would make the deleted batches of a closed native span look cut.
	whole := r.Log
	whole.Start = 0
	s := &scan{
		found: &found{log: &whole, start: r.Log.Start, compacted: compacted, branch: newBranch(r, stops)},
		stops: stops, open: map[int64][]int{},
	}
	// The first unstamped batches may be from before Lockstep took the topic over, when clients saw the brokers' offsets. Without a zone,
	// they could pass for writes past the proxy, because the ledger may have dropped their span. The failback that takes a topic over
	// gives its log a Lineage, the id of its history.
	if all := whole.Spans; len(all) > 0 && r.Lineage != "" && mayHaveAdopted(&all[0]) {
		s.zone = &zone{adopted: true}
	}
	return s
}

// mayHaveAdopted reports whether a log with this first span may have batches from before Lockstep took the topic over.
func mayHaveAdopted(first *epoch.Span) bool {
	switch {
	case first.PStart > 0:
		return true // The span begins above the brokers' offset 0, so they may lie in front of it.
	case first.PEnd == 0:
		return true // The span's live batches end at offset 0, so it has none, and all that it covers may be such batches.
	}
	// A failover raises the leader epochs of the native span that it opens (Bump). One without that is the topic as it was taken over.
	return first.Kind == epoch.Native && first.Bump == 0
}

// header is [logread.Header] with the length of a renumbered batch.
func header(b protocol.Batch) epoch.Batch {
	h := logread.Header(b)
	if h.VCount == 0 {
		h.VCount, _ = protocol.VirtualCount(b) // after an error it is 0, and the header's count applies
	}
	return h
}

// take classifies the next batch.
func (s *scan) take(b protocol.Batch) {
	h := header(b)
	s.described(h.P)
	pl, v := s.log.Classify(h)
	if _, live := writeback.Live(s.log, b); live {
		if s.walker == nil {
			s.walker = s.log.Walk(pl.V, false)
			if s.compacted {
				s.walker.Lenient(epoch.MaxVirtualOffset)
			}
		}
		pl, v = s.walker.Next(h)
	} else if v == epoch.Live {
		v = epoch.DeadRange
	}
	switch {
	case h.Stamped && h.Flags&epoch.FlagHidden != 0:
		s.opening(b)
		return
	case (h.P < s.begins() || len(s.log.Spans) == 0) && fill.Is(b): // a broker's crash can bring it back
		return
	case len(s.log.Spans) == 0: // the mirror has not taken the log over, so the source may have all of it
		s.unjudged = ErrNotCompared
		return
	case v == epoch.Invalid:
		s.unknown++
		return
	case coming(s.branch.record, h):
		s.live.interrupt()
		return
	case v == epoch.Live && s.zone.endsAtLiveBatch():
		// The ledger knows this batch, so the forgotten stretch is over, and its offsets must not be given to later batches.
		s.zone = nil
	}
	d := s.placed(h, pl, v == epoch.Live)
	s.branch.take(h, &d, v == epoch.Live)
	switch {
	case h.Control:
		s.marker(b, d.place)
	case v == epoch.Live:
		s.live.add(h, d.place, len(b))
	default:
		if d.origin == Direct {
			s.unknown++
		}
		d.undone = d.origin != Mirrored && b.IsTransactional()
		if d.undone {
			s.open[b.ProducerID()] = append(s.open[b.ProducerID()], len(s.dead))
		}
		s.live.interrupt()
		s.dead = append(s.dead, d)
	}
}

// endsAtLiveBatch reports whether the zone began at a failover, and its end is not known. z may be nil.
func (z *zone) endsAtLiveBatch() bool { return z != nil && z.end == 0 && !z.adopted }

// coming reports whether a batch is hidden only because the mirror writes its generation first and shows it later. It does so when it
// rebuilds a compacted topic, writes its buffered records at a failover, or writes batches again after a change of the leader epoch. No
// cut has removed such a batch, so it has not diverged.
func coming(r *ledger.PartitionState, h epoch.Batch) bool {
	open := r.Log.Open()
	switch {
	case !h.Stamped:
		return false // The mirror has not written the batch.
	case open == nil || open.Kind != epoch.Mirrored:
		return false // The log is not being mirrored into.
	case h.P < open.PStart:
		return false // The batch is older than the newest span, so it is not waiting to be shown.
	case r.Log.HasGeneration(h.Gen):
		return false // Its generation is shown already, so the batch is hidden for another reason.
	case h.Gen == r.Log.LastGen:
		return true // Its generation is the newest one that was given out, and has no span yet.
	}
	// r.Shadow is the new copy of a compacted topic that is being rebuilt, and will replace the log that clients see.
	return r.Shadow != nil && r.Shadow.Log.HasGeneration(h.Gen)
}

// begins returns the physical start of the first span.
func (s *scan) begins() int64 {
	if len(s.log.Spans) == 0 {
		return 0
	}
	return s.log.Spans[0].PStart
}

// described begins the zone of the newest stop at or below physical offset p.
func (s *scan) described(p int64) {
	for i, d := range slices.Backward(s.stops) {
		if d.Span.PStart <= p {
			s.zone = &zone{
				start: d.Span.PStart,
				end:   max(d.End, 0),
				o:     epoch.Opening{LMO: d.Span.VStart, Bump: d.Span.Bump, Gen: d.Log.LastGen},
			}
			s.stops = s.stops[i+1:]
			return
		}
	}
}

// opening remembers where a native stretch began, from the batch with which an earlier release has opened it.
func (s *scan) opening(b protocol.Batch) {
	s.live.interrupt()
	err := protocol.Records(b, func(r protocol.RecordView) bool {
		var o epoch.Opening
		if json.Unmarshal(r.Value, &o) == nil && o.V == 1 {
			s.zone = &zone{start: b.NextOffset(), o: o}
		}
		return false
	})
	s.err = cmp.Or(s.err, err)
}

// placed finds the offsets and the epoch that clients saw. If nothing tells them, the batch keeps the brokers' offsets.
func (s *scan) placed(h epoch.Batch, pl epoch.Placed, live bool) dead {
	d := dead{p: h.P, earlier: h.P < s.begins()}
	zoned := s.zone != nil && h.P >= s.zone.start && !s.behind(h.P)
	switch {
	case h.Stamped:
		if s.zone != nil && (s.zone.adopted || newer(h.Gen, s.zone.o.Gen)) {
			s.zone = nil // a new generation ends the native stretch
		}
		d.place = place{h.V, pl.VEnd, h.Epoch, Mirrored}
		if !d.earlier && pl.Span >= 0 {
			// The batch lies within a span (pl.Span is -1 otherwise). But if its generation is older than the first span's, it was still
			// written for a log that has been replaced since.
			d.earlier = s.log.Spans[0].Kind == epoch.Mirrored && newer(s.log.Spans[0].Gen, h.Gen)
		}
	case s.ofNativeSpan(pl, live, zoned):
		d.place = place{pl.V, pl.VEnd, pl.Epoch, Native}
		d.adopted = s.log.Spans[pl.Span].Bump == 0
	case zoned:
		v := h.P - s.zone.start + s.zone.o.LMO
		d.place = place{v, v + h.Count, h.PEpoch + s.zone.o.Bump, Native}
		d.adopted = s.zone.adopted
	default:
		d.place = place{h.P, h.PEnd(), -1, Direct}
	}
	return d
}

// ofNativeSpan reports whether clients saw an unstamped batch at the offsets that a native span of the ledger gives it.
func (s *scan) ofNativeSpan(pl epoch.Placed, live, zoned bool) bool {
	switch {
	case pl.Span < 0 || s.log.Spans[pl.Span].Kind != epoch.Native || pl.V < 0:
		return false // No native span gives it an offset.
	case live || !zoned:
		return true // Clients still see it there, or no zone could say otherwise.
	}
	// A native span also takes in the batches of the later ones that a cut has removed. So it counts only if it began after the zone.
	return s.zone.start < s.log.Spans[pl.Span].PStart
}

// behind reports whether p lies beyond the zone, because a span of the ledger begins between the zone's start and p.
func (s *scan) behind(p int64) bool {
	if s.zone.end > 0 {
		return p >= s.zone.end
	}
	i := s.log.SpanAtP(p)
	for i >= 0 && s.log.Spans[i].PEnd == s.log.Spans[i].PStart { // a stop lays such a span over batches that were cut
		i--
	}
	return i >= 0 && s.log.Spans[i].PStart > s.zone.start
}

// newer reports whether generation a was given out after b; numbers wrap.
func newer(a, b int16) bool {
	d := (int32(a) - int32(b)) & 0x7fff
	return d > 0 && d < 0x4000
}

// marker decides the dead batches of a transaction. The cleaner empties a marker only when no record is left for it.
func (s *scan) marker(b protocol.Batch, at place) {
	if b.IsCommitMarker() {
		for _, i := range s.open[b.ProducerID()] {
			s.dead[i].undone = false
			s.dead[i].marker = &at
		}
	}
	delete(s.open, b.ProducerID())
}

// run scans the whole log. It leaves out the transactions that are still open, because an import could not take them
// back.
func (s *scan) run(ctx context.Context, physical writeback.Log) (*found, error) {
	start, end, err := physical.Ends(ctx)
	if err == nil {
		err = physical.Batches(ctx, start, end, func(b protocol.Batch) error {
			s.take(b)
			return nil
		})
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("the destination: %w", err)
	case s.err != nil:
		return nil, fmt.Errorf("a batch can't be read: %w", s.err)
	}
	s.branch.end(s.dead)
	s.dead = slices.DeleteFunc(s.dead, func(d dead) bool { return d.undone })
	return s.found, nil
}
