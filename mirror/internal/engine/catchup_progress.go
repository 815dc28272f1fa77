package engine

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover/catchup"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/status/exposure"
)

// sourceProbe is what a partition was told about its source outside of its own
// fetches. Partition.mu guards it.
type sourceProbe struct {
	high heardEnd
	stop failover.Permit
}

// heardEnd is the high watermark of the source's log. The zero value means that none is known.
type heardEnd struct {
	offset int64
	at     time.Time // when the question was sent
	stale  bool      // a later question got no answer
}

// Heard stores the partition's high watermark from an answer.
func (p *Partition) Heard(e *failover.Ends) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.At.Before(p.probe.high.at) {
		return
	}
	if end, ok := e.High[partkey.Of(p.topic, p.partition)]; ok {
		p.probe.high = heardEnd{offset: end, at: e.At}
	} else {
		p.probe.high.stale = true
	}
}

// measureLife is how long the next answer may be overdue before a lag is unknown.
const measureLife = 1500 * time.Millisecond

// fetchesAnswered reports whether the source's present leader answers the
// partition's fetches. mu is held.
func (p *Partition) fetchesAnswered(s pipeline.Snapshot) bool {
	switch {
	case !s.Flowing || s.Error != "":
		return false // The partition doesn't fetch now, or has had an error since its last success.
	case s.Asking || s.Verified != p.src.Epoch:
		return false // The source's leader has objected to the fetch offset (Asking), or has not accepted it under its present epoch yet.
	}
	return time.Since(s.LastFetch) < p.eng.Tuning.FetchWaitMax+measureLife
}

// measuredEnd returns the source's last known end, -1 if there is none, and
// reports whether it is current. mu is held.
func (p *Partition) measuredEnd(s pipeline.Snapshot) (end int64, current bool) {
	answered := p.fetchesAnswered(s)
	if h := p.probe.high; !answered && h.at.After(s.LastFetch) {
		return h.offset, !h.stale && time.Since(h.at) < ProbeEvery+measureLife
	}
	return s.SourceEnd, answered
}

// knownPosition is how far the partition is mirrored, -1 if that is not known.
// An owner that found it paused has only the checkpoint. mu is held.
func (p *Partition) knownPosition(s pipeline.Snapshot) int64 {
	if p.everRan {
		return s.Tail.Position
	}
	if e := p.eng.Store.Partition(p.topic, p.partition); e != nil && e.Checkpoint != nil {
		return e.Checkpoint.Position
	}
	return -1
}

// holdsBack reports whether cmd has to wait for the partition to catch up. mu is held.
func (p *Partition) holdsBack(cmd *ledger.Command) bool {
	r := p.rec
	switch {
	case cmd.By.Prepared && r.State != epoch.StateStopped && r.State != epoch.StateStopping:
		return p.holdsPrepared(cmd)
	case !cmd.CatchUp:
		return false // The command doesn't ask for catching up.
	case p.eng.Mirror != r.Mirror:
		return false // The partition belongs to another mirror, so this engine copies nothing for it.
	case r.Desired == epoch.StateStopped, r.State == epoch.StateStopped, r.State == epoch.StateStopping:
		return false // An earlier command has stopped the partition, or is stopping it.
	case r.State == epoch.StateLogAlignment && p.eng.store.Clients(r.Mirror).RoleForSeq(cmd.By.Mark).Awaited():
		// A failover doesn't wait for a partition that has not begun. If the source returns, its clients must not wait for that.
		return false
	case r.Log.Open() == nil && r.Lineage == "", r.Log.Open() != nil && r.Log.Open().Kind == epoch.Native:
		// An operator's stop calls off a start. Catching up would cut the local records
		// that the operator wants to keep. A switch wants the source's log instead.
		if cmd.By.Mark == 0 {
			return false
		}
	}
	return p.probe.stop.Seq != cmd.Seq || !p.probe.stop.Released
}

// tellLeft adds what is known about the source to left, the report of a failover that ends the copy at left.Offset. It takes mu.
func (p *Partition) tellLeft(left *ledger.Left) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.look()
	left.SourceEnd = max(left.SourceEnd, s.SourceHigh)
	if h := p.probe.high; h.at.After(s.LastFetch) {
		left.SourceEnd = max(left.SourceEnd, h.offset)
	}
	if left.SourceEnd >= 0 { // a broker notes its high watermark before it reads, so an answer's records may reach beyond it
		left.SourceEnd = max(left.SourceEnd, left.Offset)
	}
	if p.eng.store.OlderInstance() {
		return // it could not read the fields below, and would refuse to serve the partition
	}
	if v := p.probe.stop; v.Released && v.Seq == p.rec.CommandSeq {
		left.Asked = v.Asked
		left.Why = v.Why
		left.Writing = v.Writing
		left.Trimmed = v.Trimmed
		if v.Asked {
			left.SourceEnd = max(left.SourceEnd, p.probe.high.offset)
		}
	}
	// An answer vouches for the time of its question. It may have been under way, or have lain unread, for long.
	var heard time.Time
	var fellBack bool
	p.pipe.Measure(func(_ pipeline.Snapshot, m *exposure.Meter) {
		heard = m.Safe(left.Offset)
		fellBack = m.FellBack(left.Offset)
	})
	if h := p.probe.high; h.at.After(heard) && left.Offset >= left.SourceEnd {
		heard = h.at
	}
	// heard is when the copy last had all of the source's records. If this instance doesn't know that, it takes the time from the
	// checkpoint, the progress that is stored in the ledger. That time would understate the loss if the log has since lost records.
	useCheckpoint := heard.IsZero() && !fellBack
	if e := p.eng.Store.Partition(p.topic, p.partition); useCheckpoint && e != nil && e.Checkpoint != nil {
		heard = e.Checkpoint.CaughtUp
	}
	left.Heard = heard.UTC()
}

// HeldStop returns the stop command that waits for p to catch up.
func (p *Partition) HeldStop() *ledger.Command {
	p.mu.Lock()
	defer p.mu.Unlock()
	if cmd := p.pendingCommand(); cmd != nil && p.holdsBack(cmd) && !is[complete](p.state) {
		return cmd
	}
	return nil
}

// Sight describes the partition. refused is why its topic can't be mirrored.
func (p *Partition) Sight(refused string) catchup.Sight {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.look()
	if p.rec == nil {
		return catchup.Sight{Mine: true, Position: -1, Trouble: s.Error}
	}
	x := catchup.Sight{
		Mine: true, Position: p.knownPosition(s), Appended: s.LastAppend, Carrying: p.pipe.Carrying(),
		Agreed: p.fetchesAnswered(s) && !p.shadowing(),
		Failed: p.rec.State == epoch.StateFailed,
		// An excused partition doesn't count as stalled: the destination has no leader, or the log is being filled.
		Excused: (p.dst.Known && p.dst.Broker < 0) || p.filling.getsOn(),
		Trouble: cmp.Or(s.Error, p.rec.Error),
	}
	x.Position = max(x.Position, s.InHand)
	switch {
	case s.InHand > s.Tail.Position:
		x.Appended = time.Now() // records behind an open transaction may be new
	case s.HighMoved.Before(x.Appended): // the mirror has only worked off a backlog since then
		x.Appended = s.HighMoved
	}
	if err := s.Window.SpoolErr; err != nil {
		x.Trouble = err.Error()
	}
	if len(p.waiting) > 0 {
		x.Trouble = "it waited for " + strings.Join(p.waiting, ", ")
	}
	switch {
	case p.idleOnly && refused != "":
		x.Hopeless = refused
	case is[failed](p.state) && p.rec.Retries < 0:
		x.Hopeless = ledger.WhyFailed(x.Trouble)
	}
	return x
}

// Decide stores a verdict and lets the partition act on it.
func (p *Partition) Decide(v failover.Permit) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !v.Released && p.probe.stop.Seq == v.Seq {
		return
	}
	p.probe.stop = v
	if s, ok := p.state.(*failed); ok {
		s.retryAt = time.Now() // its next try may be minutes away
	}
	p.wake.Wake()
}

// Producers returns the partition's record, its table of producers, and the offset up to which that is filled.
func (p *Partition) Producers() (rec *ledger.PartitionState, t *producers.Table, next int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rec, &p.producers, p.producers.Next()
}

// Hurry frees the partition from the mirror's limit in bytes per second, for some seconds.
func (p *Partition) Hurry() { p.pipe.Hurry() }

// SourceEnd returns the source's last known end, or -1, and reports whether it is current.
func (p *Partition) SourceEnd() (end int64, current bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.measuredEnd(p.look())
}

// ProbeEvery is how often the source must be asked for the ends of the partitions that [Engine.Unheard] returns.
const ProbeEvery = time.Second

// Unheard returns the partitions that have a lag which no fetch tells, and their records.
func (e *Engine) Unheard() (parts []*Partition, recs []*ledger.PartitionState) {
	e.rouseUnheard()
	for _, p := range e.Active() {
		p.mu.Lock()
		r := p.rec
		// Only a partition that has begun, and is not failing over or failed over, has a lag.
		follows := r != nil && r.State != epoch.StateStopped && r.State != epoch.StateStopping
		if follows && !p.fetchesAnswered(p.look()) {
			parts = append(parts, p)
			recs = append(recs, r)
		}
		p.mu.Unlock()
	}
	return parts, recs
}

// TxnsFound takes the open transactions of one partition, or the reason why they are not known.
type TxnsFound = func([]ledger.SourceTxn, error)

// HeldBack returns at most so many partitions that an open transaction on the source holds back.
// It prefers those held for the longest time.
func (e *Engine) HeldBack(most int) map[partkey.Key]TxnsFound {
	type at struct {
		p     *Partition
		since time.Time
	}
	var all []at
	for _, p := range e.Active() {
		if s := p.pipe.Snapshot(); s.Held != nil && s.Flowing {
			all = append(all, at{p, s.Held.Since})
		}
	}
	slices.SortFunc(all, func(a, b at) int { return a.since.Compare(b.since) })
	out := map[partkey.Key]TxnsFound{}
	for _, x := range all[:min(len(all), most)] {
		out[x.p.Key()] = x.p.pipe.HeldBy
	}
	return out
}
