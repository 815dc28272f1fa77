package diverged

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger/rescue"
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

// Dead is a dead batch and the offsets it had.
type Dead struct {
	P       int64 // physical base offset
	V, VEnd int64 // virtual range, by its header
	Epoch   int32 // as it was shown
	Origin  Origin
	Records int32
	Aborted bool // of a transaction that was aborted, or has not ended

	renumbered, logAppend bool
	pid                   int64 // of a transactional one, else -1
}

// Scan takes a partition's physical batches in order and collects the headers of the dead ones. It is not safe for
// concurrent use.
type Scan struct {
	log     *epoch.Log
	lenient bool
	walker  *epoch.Walker

	live    epoch.Chain // of the live batches met
	liveEnd int64
	dead    []Dead
	zone    *zone
	stops   []*rescue.Stop // that begin after the batches so far, oldest first
	unknown int            // batches whose virtual offsets are unknown

	open map[int64][]int // transactional dead batches not decided yet, by producer id
	err  error
}

// zone is a stretch that was native and is not in the ledger any more.
type zone struct {
	start int64 // physical
	o     epoch.Opening
	end   int64 // physical, or 0 if only the ledger's spans tell it
}

// NewScan returns a scan that begins at a partition's physical log start. If compacted is set, it tolerates gaps,
// because the cleaner may have removed batches.
func NewScan(l *epoch.Log, compacted bool) *Scan {
	return &Scan{log: l, lenient: compacted, open: map[int64][]int{}}
}

// fromTheBeginning says that retention has removed nothing. Unstamped batches before all spans then
// belong to the topic as it was before Lockstep took it over, and had the brokers' offsets. A rebuild drops that span.
func (s *Scan) fromTheBeginning() {
	if len(s.log.Spans) > 0 && s.log.Spans[0].PStart > 0 {
		s.zone = &zone{}
	}
}

// header is [logread.Header] with the length of a renumbered batch.
func header(b protocol.Batch) epoch.Batch {
	h := logread.Header(b)
	if h.VCount == 0 {
		h.VCount, _ = protocol.VirtualCount(b) // after an error it is 0, and the header's count applies
	}
	return h
}

// Take classifies the next batch.
func (s *Scan) Take(b protocol.Batch) {
	h := header(b)
	s.described(h.P)
	if h.Control && !h.Stamped {
		s.marker(b)
		return
	}
	pl, v := s.log.Classify(h)
	if v == epoch.Live {
		if s.walker == nil {
			s.walker = s.log.Walk(pl.V, false)
			if s.lenient {
				s.walker.Lenient(epoch.MaxVirtualOffset)
			}
		}
		pl, v = s.walker.Next(h)
	}
	switch v {
	case epoch.Live, epoch.Below:
		if s.zone != nil && s.zone.end == 0 {
			s.zone = nil
		}
		s.live = s.live.Assign(pl.Epoch, pl.V)
		s.liveEnd = max(s.liveEnd, pl.VEnd)
	case epoch.Hidden:
		s.opening(b)
	case epoch.Invalid:
		s.unknown++
	default:
		s.deadBatch(b, h, pl)
	}
}

// described begins the zone of the newest stop at or below physical offset p.
func (s *Scan) described(p int64) {
	for i, d := range slices.Backward(s.stops) {
		if d.Span.PStart <= p {
			s.zone = &zone{start: d.Span.PStart, end: max(d.End, 0), o: epoch.Opening{LMO: d.Span.VStart, Bump: d.Span.Bump, Gen: d.Log.LastGen}}
			s.stops = s.stops[i+1:]
			return
		}
	}
}

// opening remembers where a native stretch began, from the batch with which an earlier release has opened it.
func (s *Scan) opening(b protocol.Batch) {
	err := protocol.Records(b, func(r protocol.RecordView) bool {
		var o epoch.Opening
		if json.Unmarshal(r.Value, &o) == nil && o.V == 1 {
			s.zone = &zone{start: b.NextOffset(), o: o}
		}
		return false
	})
	s.err = cmp.Or(s.err, err)
}

func (s *Scan) deadBatch(b protocol.Batch, h epoch.Batch, pl epoch.Placed) {
	d := Dead{P: h.P, Records: b.NumRecords(), pid: -1}
	switch {
	case h.Stamped && h.Flags&epoch.FlagHidden != 0:
		s.opening(b)
		return
	case h.Stamped:
		if s.zone != nil && newer(h.Gen, s.zone.o.Gen) {
			s.zone = nil // a new generation ends the native stretch
		}
		d.V, d.VEnd, d.Epoch, d.Origin = h.V, pl.VEnd, h.Epoch, Mirrored
		d.renumbered, d.logAppend = h.Flags&epoch.FlagRenumbered != 0, h.Flags&epoch.FlagLogAppend != 0
	case pl.Span >= 0 && s.log.Spans[pl.Span].Kind == epoch.Native && pl.V >= 0:
		d.V, d.VEnd, d.Epoch, d.Origin = pl.V, pl.VEnd, pl.Epoch, Native
	case s.zone != nil && h.P >= s.zone.start && !s.behind(h.P):
		d.V = h.P - s.zone.start + s.zone.o.LMO
		d.VEnd, d.Epoch, d.Origin = d.V+h.Count, h.PEpoch+s.zone.o.Bump, Native
	case pl.Span >= 0 && s.log.Spans[pl.Span].Kind == epoch.Mirrored:
		s.unknown++
		d.V, d.VEnd, d.Epoch, d.Origin = h.P, h.P+h.Count, -1, Direct
	default:
		s.unknown++
		return
	}
	if d.Origin != Mirrored && b.IsTransactional() {
		d.pid = b.ProducerID()
		s.open[d.pid] = append(s.open[d.pid], len(s.dead))
	}
	s.dead = append(s.dead, d)
}

// behind reports whether p lies beyond the zone, because a span of the ledger begins between the zone's start and p.
func (s *Scan) behind(p int64) bool {
	if s.zone.end > 0 {
		return p >= s.zone.end
	}
	i := s.log.SpanAtP(p)
	return i >= 0 && s.log.Spans[i].PStart > s.zone.start
}

// newer reports whether generation a was given out after b; numbers wrap.
func newer(a, b int16) bool {
	d := (int32(a) - int32(b)) & 0x7fff
	return d > 0 && d < 0x4000
}

// marker decides the dead batches of a transaction (KIP-98: the control
// record's key is version and type, both int16; 0 is abort).
func (s *Scan) marker(b protocol.Batch) {
	at := s.open[b.ProducerID()]
	if len(at) == 0 {
		return
	}
	aborted := false
	err := protocol.Records(b, func(r protocol.RecordView) bool {
		aborted = len(r.Key) >= 4 && binary.BigEndian.Uint16(r.Key[2:]) == 0
		return false
	})
	s.err = cmp.Or(s.err, err)
	for _, i := range at {
		s.dead[i].Aborted = aborted
	}
	delete(s.open, b.ProducerID())
}

// Found is the result of a scan.
type Found struct {
	below   epoch.Chain // the ledger's chain, for offsets below the first live batch
	live    epoch.Chain
	liveEnd int64
	dead    []Dead
	// Unknown counts the unstamped batches in mirrored spans. They were written past the proxy, or belong to a native
	// span whose description is gone.
	Unknown int
}

// End ends the scan. Batches that hold nothing but copies of live records are
// left out.
func (s *Scan) End() (*Found, error) {
	if s.err != nil {
		return nil, fmt.Errorf("a batch can't be read: %w", s.err)
	}
	f := &Found{below: s.log.Chain, live: s.live, liveEnd: s.liveEnd, Unknown: s.unknown}
	for _, open := range s.open {
		for _, i := range open {
			s.dead[i].Aborted = true // it may still be, and an import could not take it back
		}
	}
	for _, d := range s.dead {
		if d.Origin == Direct || !f.copied(d.Epoch, d.V, d.VEnd) {
			f.dead = append(f.dead, d)
		}
	}
	return f, nil
}

// copied reports whether the live log has all of [v, vEnd) under epoch e. The records are then the same, because offset
// and leader epoch identify a record in Kafka.
func (f *Found) copied(e int32, v, vEnd int64) bool {
	at := func(v int64) int32 {
		if len(f.live) == 0 || v < f.live[0].Start {
			return f.below.At(v)
		}
		return f.live.At(v)
	}
	return vEnd <= f.liveEnd && at(v) == e && at(vEnd-1) == e
}

// Range is a stretch of diverged records of one leader epoch.
type Range struct {
	First   int64  `json:"first_offset"`
	Last    int64  `json:"last_offset"`
	Epoch   int32  `json:"epoch"`
	Origin  Origin `json:"origin"`
	Records int64  `json:"records"`
	MinTime int64  `json:"min_timestamp"` // ms
	MaxTime int64  `json:"max_timestamp"`
}

// seen holds the offsets already reported, by epoch, because several generations may hold the same record.
type seen map[int32]map[int64]bool

func (s seen) first(e int32, v int64) bool {
	if s[e] == nil {
		s[e] = map[int64]bool{}
	}
	if s[e][v] {
		return false
	}
	s[e][v] = true
	return true
}

// rangesOf groups records into ranges. Holes within an epoch don't split a range.
func rangesOf(recs []point) []Range {
	slices.SortFunc(recs, func(a, b point) int { return cmp.Or(cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.v, b.v)) })
	var out []Range
	for _, r := range recs {
		if n := len(out); n > 0 && out[n-1].Epoch == r.epoch && out[n-1].Origin == r.origin {
			x := &out[n-1]
			x.Last, x.Records, x.MinTime, x.MaxTime = r.v, x.Records+1, min(x.MinTime, r.time), max(x.MaxTime, r.time)
			continue
		}
		out = append(out, Range{First: r.v, Last: r.v, Epoch: r.epoch, Origin: r.origin, Records: 1, MinTime: r.time, MaxTime: r.time})
	}
	return out
}

type point struct {
	v, time int64
	epoch   int32
	origin  Origin
}
