package engine

import (
	"context"
	"strconv"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Journal is the engine's interface to the zero-loss journal. In that Kafka topic, the instance that mirrors a partition reports up to
// which offset both clusters have the records. Fronts read these reports to release producers' acknowledgements. Only Claim and Seal may
// block.
type Journal interface {
	TxnJournal
	ProducerJournal
	Protects(topic string) bool
	// Excepts reports whether a protected partition is exempt from the hold for now. Such an exemption ends when the partition's copy has
	// caught up.
	Excepts(k partkey.Key) bool
	// Claim announces in the journal that this instance now mirrors the partition. The journal ignores later reports from the partition's
	// earlier instances. history identifies the version of the log.
	//
	// token identifies the announcement in this instance's own reports. promised is the highest offset that an earlier instance has
	// reported as present on both clusters.
	Claim(ctx context.Context, k partkey.Key, history string) (token uint64, promised int64, err error)
	// Voided reports whether the takeover with this token is known to be no longer valid.
	Voided(k partkey.Key, token uint64) bool
	// Moved tells the journal that the result of [Partition.SafeProgress] may have advanced. Moved must not call any method of the
	// partition.
	Moved(*Partition)
}

// journalTakeover is this instance's announcement, in the zero-loss journal, that it now mirrors a partition. Fronts accept only progress
// reports with the token of the newest takeover, so the reports of an instance that has lost the partition are ignored.
type journalTakeover struct {
	token        uint64 // 0 if this instance has no valid takeover
	history      string
	failingSince time.Time // when the unsuccessful tries to announce a takeover began
}

// takeoverTimeout is how long an instance tries to tell the fronts, for zero_loss, that it now mirrors a partition. After that time it goes
// on regardless, because that is safer than not mirroring. The previous instance could then still report records as copied that stay
// hidden. A failover detects that, and says so in its report.
const takeoverTimeout = 5 * time.Second

func historyOf(r *ledger.PartitionState) string {
	return r.Lineage + "/" + strconv.FormatInt(r.CutAt, 10)
}

// protected reports whether zero_loss applies to the partition, so that clients may be waiting for its copy. The caller holds mu.
func (p *Partition) protected() bool {
	if p.eng.Journal == nil || p.rec == nil {
		return false // The mirror has no zero_loss, or the partition has not read its state from the ledger.
	}
	// Clients write to a STOPPED partition on this cluster, so no client waits for a copy.
	return p.rec.State != epoch.StateStopped && p.eng.Journal.Protects(p.topic)
}

// updatePriority gives the partition's copying a higher priority if fronts hold clients' responses back for it. That applies even before
// this instance has told the fronts that it mirrors the partition, because clients wait for that step too. The caller holds mu.
func (p *Partition) updatePriority() {
	switch {
	case p.eng.Journal == nil:
	case !p.protected():
		p.pipe.SetHoldState(pipeline.Unprotected)
	case p.eng.Journal.Excepts(p.Key()):
		p.pipe.SetHoldState(pipeline.NotYetHeld)
	default:
		p.pipe.SetHoldState(pipeline.Held)
	}
}

// takeoverDue reports whether this instance must announce a takeover of the partition in the zero-loss journal. The caller holds mu.
func (p *Partition) takeoverDue() bool {
	switch {
	case !p.protected():
		return false // No front waits for the partition's progress.
	case p.takeover.token == 0:
		return true // No takeover has been announced yet.
	case p.takeover.history != historyOf(p.rec):
		// The log has been truncated or replaced since this instance announced that it mirrors the partition. A new announcement is needed,
		// so that fronts discard the progress reported so far.
		return true
	}
	return p.eng.Journal.Voided(p.Key(), p.takeover.token)
}

// takeoverComesFirst reports whether this instance must now announce in the zero-loss journal that it has taken the partition over. The
// announcement must come before a recovery or a failover reads the log's end. Otherwise the partition's previous instance, if it was only
// frozen, could append a batch after that end. A front would then acknowledge the batch to the producer, although the batch is hidden (Z2).
// The caller holds mu.
func (p *Partition) takeoverComesFirst() bool {
	readsLog := is[recovering](p.state) || is[stopping](p.state)
	if !readsLog || !p.takeoverDue() {
		return false
	}
	// If the announcement has been failing for takeoverTimeout, the partition goes on without it.
	return p.takeover.failingSince.IsZero() || time.Since(p.takeover.failingSince) < takeoverTimeout
}

// announceTakeover tells the fronts, through the zero-loss journal, that this instance now mirrors the partition. It then writes to the
// ledger, which fails if the partition has meanwhile passed to another instance. This instance reports its progress to the fronts only
// after both steps have succeeded.
func (p *Partition) announceTakeover(ctx context.Context) error {
	p.mu.Lock()
	history := historyOf(p.rec)
	p.takeover.token = 0
	if p.takeover.failingSince.IsZero() {
		p.takeover.failingSince = time.Now()
	}
	p.mu.Unlock()
	token, promised, err := p.eng.Journal.Claim(ctx, p.Key(), history)
	if err == nil {
		err = p.putOnLatest(ctx, func(*ledger.PartitionState) {})
	}
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.takeover = journalTakeover{token: token, history: history}
	p.producers.SaveAhead(func() { p.eng.Journal.Observed(p) })
	p.pipe.Protect(func() { p.eng.Journal.Moved(p) }, promised)
	return nil
}

// FollowJournal is polled to apply changes of zero_loss to the partition, and reports whether zero_loss protects it. For a protected
// partition, this instance must have told the fronts that it does the mirroring. If that announcement is missing or no longer valid,
// FollowJournal makes the partition's goroutine send a new one.
func (p *Partition) FollowJournal() (protected bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.updatePriority()
	switch {
	case is[closed](p.state):
		return false
	case p.takeoverDue():
		p.task.Wake()
	case p.takeover != journalTakeover{} && !p.protected():
		p.takeover = journalTakeover{}
		p.producers.SaveAhead(nil)
		p.pipe.Protect(nil, 0)
	}
	return p.protected()
}

// SafeProgress is a report that says up to which offset both clusters have a partition's records. With zero_loss, fronts use these reports
// to release producers' acknowledgements. The token lets fronts ignore reports from an instance that no longer mirrors the partition.
type SafeProgress struct {
	pipeline.SafeOffsets
	Token    uint64
	SourceID ledger.ID // the id of the source topic; zero if the topic has no id
}

// SafeProgress returns up to which offset both clusters have the partition's records. ok is false if no such offset may be reported now.
func (p *Partition) SafeProgress() (r SafeProgress, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.takeover.token == 0 || p.takeover.history != historyOf(p.rec) {
		return r, false
	}
	r.Token = p.takeover.token
	r.SourceID = p.rec.SourceTopicID
	r.SafeOffsets, ok = p.pipe.SafeOffsets(p.usableCheckpoint(p.rec))
	return r, ok
}

// Stalled reports whether fronts hold clients' responses back for the partition while it copies nothing, because it must first find the end
// of the destination's log again.
func (p *Partition) Stalled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.syncState()
	return is[recovering](p.state) && p.pipe.Held()
}

// unreachedByClients reports whether no client can be writing to a new destination partition that zero_loss protects. That is so if all
// clients have used the source for longer than a write can be in flight.
//
// LOG_ALIGNMENT normally waits until every instance has finished its clients' writes, which is slow if an instance has died. If the result
// is true, it skips that wait (H10).
func (p *Partition) unreachedByClients() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.eng.store.ClientLocation(p.rec.Mirror)
	switch {
	case !p.protected():
		return false
	case p.rec.Log.Open() != nil || p.rec.Lineage == "":
		// The log has been mirrored or written to before. Or it already had records when Lockstep found it, in which case Lineage is empty.
		return false
	case c.Err != nil:
		return false // It is not known where the clients are.
	case c.OnThisCluster || c.Moving:
		return false // The clients use this cluster, or a switch is under way.
	case c.Unfenced:
		// The clients have left this cluster without the state FENCED, as in `switch --lost`, so some may still write to it.
		return false
	}
	// Attempt is 0 if there has never been a switch. After a switch, an instance that has not read the switch from the ledger may forward
	// writes until its lease in the ledger ends. The last of these writes may take some more time to arrive.
	return c.Attempt == 0 || time.Since(c.Since) > timing.Lease+timing.LateWrite
}
