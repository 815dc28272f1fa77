package engine

import (
	"cmp"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	judged "github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/status/exposure"
)

// Measure fills r with the data for the verdict: what the partition would lose if it failed over now.
func (p *Partition) Measure(r *judged.Reading, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	r.Direct, r.Removed = p.incidents.times()
	r.Taken = p.addedAt
	r.Aligned = p.alignedAt
	p.syncState() // errorByCluster needs an up-to-date state
	p.pipe.Measure(func(s pipeline.Snapshot, meter *exposure.Meter) { p.measureAt(r, s, meter, now) })
}

// measureAt does the work of Measure. The caller holds the locks of the partition and of its pipeline.
func (p *Partition) measureAt(r *judged.Reading, s pipeline.Snapshot, meter *exposure.Meter, now time.Time) {
	high := s.SourceHigh
	position := p.knownPosition(s)
	r.Rate = meter.Rate(s.Bytes, now)
	r.Heard = s.LastFetch
	r.Fetched = s.LastFetch
	if h := p.probe.high; h.at.After(r.Heard) {
		r.Heard = h.at
		high = h.offset
		// This high watermark comes from a separate request, and doesn't show whether a new leader still has the records that were copied.
		// So it is used only if a fetch has succeeded under the source's current leader epoch.
		if s.Verified == p.src.Epoch {
			meter.ObserveWatermark(h.offset, h.at, position)
		}
	}
	r.Limited = s.Limited
	r.Singly = s.WhyNotMerged
	r.Distant = s.Distant
	r.TCPWindow = s.TCPWindow
	r.SourceError, r.DestinationError = p.errorByCluster(s, meter.WriteError)
	if f, ok := errors.AsType[*fault.Error](meter.WriteError); ok {
		r.DestinationKind = f.Kind
	}
	if p.rec == nil || position < 0 || is[aligning](p.state) {
		return
	}
	inHand := position
	if p.tailKnown {
		inHand = s.FetchedEnd
	}
	r.Safe, r.Stored = meter.SafeTime(inHand), meter.SafeTime(position)
	r.Queued = s.Busy
	r.Held = s.Stall
	if high >= 0 {
		r.Records = max(high-max(inHand, s.SourceStart), 0)
	}
	var pace exposure.Pace
	if p.rec.State == epoch.StatePaused || p.fillingForRecopy() {
		meter.ResetPace()
	} else if r.Records >= 0 {
		pace = meter.Pace(exposure.Observation{At: now, Position: inHand, Lag: r.Records, Bytes: s.Bytes})
		r.Pace = pace.Bytes
		r.Gain = pace.Gain
		r.Still = pace.StalledFor
	}
	if pace.Bytes > 0 && pace.Offsets > 0 {
		// The records being copied now give a better size estimate than the mean of all earlier records.
		r.Bytes = int64(float64(r.Records) * pace.Bytes / pace.Offsets)
	} else if r.Records >= 0 && s.Records > 0 {
		r.Bytes = int64(float64(r.Records) * float64(s.Bytes) / float64(s.Records))
	}
	if r.Records == 0 && !r.Queued {
		// The copy has all records, so clear the error of the last Produce request. That request may have been appended despite its error.
		meter.SetWriteError(nil)
	}
}

// errorByCluster returns the error that keeps the partition from being mirrored, as either the source's or the destination's error. Both
// results are empty if there is no error. The caller holds mu.
func (p *Partition) errorByCluster(s pipeline.Snapshot, refusal error) (source, destination string) {
	sourceResponds := p.src.Known && !p.probe.high.stale // stale means that the last request for the source's end offset has failed.
	switch {
	case refusal != nil:
		return "", refusal.Error()
	case p.dst.Known && p.dst.Broker < 0:
		return "", "they have no leader there: a broker is down, or its disk is full or broken"
	case p.src.Known && p.src.Broker < 0:
		return cmp.Or(s.Error, "they have no leader there"), ""
	case is[recovering](p.state) && sourceResponds && s.Error != p.rec.Error:
		// A recovering partition reads the end of the destination's log. So if the source responds, a new error comes from the destination.
		// The error in the ledger (p.rec.Error) is from an earlier failure, and may come from the source.
		return "", s.Error
	}
	return s.Error, ""
}
