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

// sourceProbe holds what Lockstep has found out about a source partition by requests other than the mirror's fetches. It has the
// partition's high watermark, and the decision whether a failover that waits for the copy to catch up may go ahead. Partition.mu guards it.
type sourceProbe struct {
	high   probedEnd
	permit failover.Permit
}

// probedEnd is a source partition's high watermark, with the time at which it was requested. It is used to compute the lag while fetches
// don't report the source's end. The zero value means that the high watermark is unknown.
type probedEnd struct {
	offset int64
	at     time.Time // when the request was sent
	stale  bool      // a later request has failed
}

// SetSourceEnd stores the source's high watermark for this partition from e. If e lacks the partition, the stored value is marked as stale.
func (p *Partition) SetSourceEnd(e *failover.SourceEnds) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.At.Before(p.probe.high.at) {
		return
	}
	if end, ok := e.High[partkey.Of(p.topic, p.partition)]; ok {
		p.probe.high = probedEnd{offset: end, at: e.At}
	} else {
		p.probe.high.stale = true
	}
}

// responseGrace is how long the source's next response may be overdue before the lag counts as unknown.
const responseGrace = 1500 * time.Millisecond

// fetchesSucceed reports whether the source's current leader is responding to the partition's fetches without errors. The caller holds mu.
func (p *Partition) fetchesSucceed(s pipeline.Snapshot) bool {
	switch {
	case !s.Running || s.Error != "":
		return false // The partition doesn't fetch now, or has had an error since its last success.
	case s.CheckingEnd || s.Verified != p.src.Epoch:
		// The source's leader has rejected the fetch offset, or has not yet accepted the offset under its current leader epoch.
		return false
	}
	return time.Since(s.LastFetch) < p.eng.Tuning.FetchWaitMax+responseGrace
}

// measuredEnd returns the source's last known end offset, or -1 if no end is known. current reports whether the offset is up to date. The
// caller holds mu.
func (p *Partition) measuredEnd(s pipeline.Snapshot) (end int64, current bool) {
	fetching := p.fetchesSucceed(s)
	if h := p.probe.high; !fetching && h.at.After(s.LastFetch) {
		return h.offset, !h.stale && time.Since(h.at) < ProbeEvery+responseGrace
	}
	return s.SourceEnd, fetching
}

// knownPosition returns the next source offset to mirror, or -1 if that offset is unknown. If this instance has not copied the partition
// yet, for example because it is paused, the offset comes from the checkpoint in the ledger. The caller holds mu.
func (p *Partition) knownPosition(s pipeline.Snapshot) int64 {
	if p.tailKnown {
		return s.Tail.Position
	}
	if e := p.eng.Store.Partition(p.topic, p.partition); e != nil && e.Checkpoint != nil {
		return e.Checkpoint.Position
	}
	return -1
}

// commandMustWait reports whether cmd must wait until the copy has caught up with the source. The caller holds mu.
func (p *Partition) commandMustWait(cmd *ledger.Command) bool {
	r := p.rec
	switch {
	case cmd.By.Prepared && r.State != epoch.StateStopped && r.State != epoch.StateStopping:
		return p.preparedMustWait(cmd)
	case !cmd.CatchUp:
		return false // The command doesn't ask for catching up.
	case p.eng.Mirror != r.Mirror:
		return false // The partition belongs to another mirror, so this engine copies nothing for it.
	case r.Desired == epoch.StateStopped, r.State == epoch.StateStopped, r.State == epoch.StateStopping:
		return false // An earlier command has failed the partition over, or is doing so now.
	case r.State == epoch.StateLogAlignment && p.eng.store.ClientLocation(r.Mirror).RoleForSeq(cmd.By.Mark).HasClients():
		// A switch has already moved the clients to this cluster, and mirroring of the partition has not begun. So the failover doesn't
		// wait. If it did, and a lost source came back, these clients would be blocked until the partition was copied.
		return false
	case r.Log.Open() == nil && r.Lineage == "", r.Log.Open() != nil && r.Log.Open().Kind == epoch.Native:
		// Nothing has been mirrored into the log since clients wrote to it, for example because a failback has only just been requested. An
		// operator's failover (Mark is 0) then cancels the mirroring at once. Catching up would truncate the clients' records, which the
		// operator wants to keep. A switch's failover does catch up, because the clients that it moves need the source's records.
		if cmd.By.Mark == 0 {
			return false
		}
	}
	return p.probe.permit.Seq != cmd.Seq || !p.probe.permit.Released
}

// addSourceToReport adds two values to the given failover report: the source's end offset, and the time at which the copy was last caught
// up. The report's Offset must already be set to the copy's end. addSourceToReport locks mu.
func (p *Partition) addSourceToReport(left *ledger.Left) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.syncState()
	left.SourceEnd = max(left.SourceEnd, s.SourceHigh)
	if h := p.probe.high; h.at.After(s.LastFetch) {
		left.SourceEnd = max(left.SourceEnd, h.offset)
	}
	if left.SourceEnd >= 0 {
		// A broker reads its high watermark before it reads the records, so the records in a Fetch response may lie beyond the reported
		// watermark.
		left.SourceEnd = max(left.SourceEnd, left.Offset)
	}
	if p.eng.store.HasOlderInstance() {
		return // An instance of an older release could not read the fields below, and would refuse to serve the partition.
	}
	if v := p.probe.permit; v.Released && v.Seq == p.rec.CommandSeq {
		left.Asked = v.SourceResponded
		left.Why = v.Why
		left.Writing = v.Writing
		left.Trimmed = v.Trimmed
		if v.SourceResponded {
			left.SourceEnd = max(left.SourceEnd, p.probe.high.offset)
		}
	}
	// A response only shows the source's state at the time when the request was sent. The response may have been in transit, or unread, for
	// a long time.
	var caughtUpAt time.Time
	var fellBack bool
	p.pipe.Measure(func(_ pipeline.Snapshot, m *exposure.Meter) {
		caughtUpAt = m.SafeTime(left.Offset)
		fellBack = m.FellBack(left.Offset)
	})
	if h := p.probe.high; h.at.After(caughtUpAt) && left.Offset >= left.SourceEnd {
		caughtUpAt = h.at
	}
	// caughtUpAt is when the copy last had all of the source's records. If this instance has not measured that time, it uses the time
	// stored in the ledger. The exception is a copy that has lost records (fellBack), for which the stored time would understate the loss.
	useCheckpoint := caughtUpAt.IsZero() && !fellBack
	if e := p.eng.Store.Partition(p.topic, p.partition); useCheckpoint && e != nil && e.Checkpoint != nil {
		caughtUpAt = e.Checkpoint.CaughtUp
	}
	left.Heard = caughtUpAt.UTC()
}

// WaitingFailover returns the failover command that is waiting for the partition to catch up, or nil.
func (p *Partition) WaitingFailover() *ledger.Command {
	p.mu.Lock()
	defer p.mu.Unlock()
	if cmd := p.pendingCommand(); cmd != nil && p.commandMustWait(cmd) && !is[caughtUp](p.state) {
		return cmd
	}
	return nil
}

// CatchUpProgress returns the partition's progress, for a failover that waits for the copy to catch up. If the topic can't be mirrored, the
// caller passes the reason in refused.
func (p *Partition) CatchUpProgress(refused string) catchup.Observation {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.syncState()
	if p.rec == nil {
		return catchup.Observation{Mine: true, Position: -1, LastError: s.Error}
	}
	x := catchup.Observation{
		Mine: true, Position: p.knownPosition(s), Appended: s.LastAppend, TransferTime: p.pipe.TransferTime(),
		Agreed: p.fetchesSucceed(s) && !p.rebuilding(),
		Failed: p.rec.State == epoch.StateFailed,
		// The partition doesn't count as stalled while the destination has no leader, or while the log is being filled.
		Excused:   (p.dst.Known && p.dst.Broker < 0) || p.filling.inProgress(),
		LastError: cmp.Or(s.Error, p.rec.Error),
	}
	x.Position = max(x.Position, s.FetchedEnd)
	switch {
	case s.FetchedEnd > s.Tail.Position:
		// Fetched records are waiting behind an open transaction. They may have just been produced, so assume that the source's last append
		// is now.
		x.Appended = time.Now()
	case s.HighMoved.Before(x.Appended):
		// The mirror's last write is later than the last change of the source's high watermark, so it has copied old records. That change
		// is then the better estimate of the source's last append.
		x.Appended = s.HighMoved
	}
	if err := s.TxnBuffer.SpoolErr; err != nil {
		x.LastError = err.Error()
	}
	if len(p.waiting) > 0 {
		x.LastError = "it waited for " + strings.Join(p.waiting, ", ")
	}
	switch {
	case p.unselected && refused != "":
		x.PermanentError = refused
	case is[failed](p.state) && p.rec.Retries < 0:
		x.PermanentError = ledger.WhyFailed(x.LastError)
	}
	return x
}

// SetPermit stores the decision whether a failover that waits for catching up may go ahead, and wakes the partition.
func (p *Partition) SetPermit(v failover.Permit) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !v.Released && p.probe.permit.Seq == v.Seq {
		return
	}
	p.probe.permit = v
	if s, ok := p.state.(*failed); ok {
		s.retryAt = time.Now() // the next regular retry may be minutes away
	}
	p.task.Wake()
}

// Producers returns the partition's state in the ledger, the table of the source's producers, and the offset after the last batch that was
// added to the table.
func (p *Partition) Producers() (rec *ledger.PartitionState, t *producers.Table, next int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rec, &p.producers, p.producers.Next()
}

// SuspendRateLimit exempts the partition from the mirror's limit in bytes per second, for a few seconds.
func (p *Partition) SuspendRateLimit() { p.pipe.SuspendRateLimit() }

// SourceEnd returns the source's last known end offset, or -1. current reports whether the offset is up to date.
func (p *Partition) SourceEnd() (end int64, current bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.measuredEnd(p.syncState())
}

// ProbeEvery is how often the caller must request the source's end offsets for the partitions that [Engine.NeedingProbe] returns.
const ProbeEvery = time.Second

// NeedingProbe returns the partitions whose lag is unknown because their fetches fail. The caller must request the source's end offsets for
// them separately. The second result has each partition's state in the ledger.
func (e *Engine) NeedingProbe() (parts []*Partition, recs []*ledger.PartitionState) {
	e.wakeOverdue()
	for _, p := range e.Active() {
		p.mu.Lock()
		r := p.rec
		// A partition has a lag only if it has loaded its state from the ledger, and is neither STOPPING nor STOPPED.
		follows := r != nil && r.State != epoch.StateStopped && r.State != epoch.StateStopping
		if follows && !p.fetchesSucceed(p.syncState()) {
			parts = append(parts, p)
			recs = append(recs, r)
		}
		p.mu.Unlock()
	}
	return parts, recs
}

// OpenTxnsCallback is a function that receives the list of transactions that are open in one source partition, or the error that prevented
// the lookup. It passes the list to the partition whose mirroring these transactions block.
type OpenTxnsCallback = func([]ledger.SourceTxn, error)

// BlockedByTxns returns the partitions whose mirroring is blocked by an open transaction on the source. If there are more than most, it
// returns the partitions that have been blocked the longest.
func (e *Engine) BlockedByTxns(most int) map[partkey.Key]OpenTxnsCallback {
	type at struct {
		p     *Partition
		since time.Time
	}
	var all []at
	for _, p := range e.Active() {
		if s := p.pipe.Snapshot(); s.Stall != nil && s.Running {
			all = append(all, at{p, s.Stall.Since})
		}
	}
	slices.SortFunc(all, func(a, b at) int { return a.since.Compare(b.since) })
	out := map[partkey.Key]OpenTxnsCallback{}
	for _, x := range all[:min(len(all), most)] {
		out[x.p.Key()] = x.p.pipe.SetBlockingTxns
	}
	return out
}
