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

// Journal is the topic in which the owner of a partition with zero_loss tells the fronts how far that is copied, so that they can release
// responses. Only Claim and Seal may block.
type Journal interface {
	Outcomes
	Headers
	Protects(topic string) bool
	// Excepts reports whether fronts let the answers of a protected partition pass until it has caught up.
	Excepts(k partkey.Key) bool
	// Claim voids what earlier owners write from now on. promised is the highest offset that they have called safe.
	Claim(ctx context.Context, k partkey.Key, history string) (token uint64, promised int64, err error)
	// Voided reports whether a claim is known to count no more.
	Voided(k partkey.Key, token uint64) bool
	// Moved says that [Partition.Reach] may have grown. It must not call the partition.
	Moved(*Partition)
}

// claim is an owner's statement in the journal that it has taken a partition over. Fronts believe only the reports of progress that carry
// the token of the newest claim.
type claim struct {
	token   uint64 // 0 if it has none
	history string
	failing time.Time // since when it can't get one
}

// claimPatience is how long a recovery or a stop waits for the journal. Mirroring without a claim is safer than none, and a
// failover's report finds what a former owner has promised meanwhile.
const claimPatience = 5 * time.Second

func historyOf(r *ledger.PartitionState) string {
	return r.Lineage + "/" + strconv.FormatInt(r.CutAt, 10)
}

// protected reports whether clients may be waiting for the partition. mu is held.
func (p *Partition) protected() bool {
	if p.eng.Journal == nil || p.rec == nil {
		return false // The mirror has no zero_loss, or the partition has not read its state from the ledger.
	}
	// Clients write to a STOPPED partition here, so nobody waits for its copy.
	return p.rec.State != epoch.StateStopped && p.eng.Journal.Protects(p.topic)
}

// tellDemand gives the partition its priority. That needs no claim, because clients wait for the claim too. mu is held.
func (p *Partition) tellDemand() {
	switch {
	case p.eng.Journal == nil:
	case !p.protected():
		p.pipe.SetDemand(pipeline.Unprotected)
	case p.eng.Journal.Excepts(p.Key()):
		p.pipe.SetDemand(pipeline.NotYetHeld)
	default:
		p.pipe.SetDemand(pipeline.Held)
	}
}

// claimDue reports whether the partition needs a claim. mu is held.
func (p *Partition) claimDue() bool {
	switch {
	case !p.protected():
		return false // No front waits for its progress.
	case p.claimed.token == 0:
		return true // It has no claim.
	case p.claimed.history != historyOf(p.rec):
		return true // The log has been cut or replaced since the claim, so the progress reported under that no longer holds.
	}
	return p.eng.Journal.Voided(p.Key(), p.claimed.token)
}

// claimFirst reports whether a claim must come before a recovery or a failover reads the log's end. A former owner that was only frozen
// could otherwise write a batch behind that end, and have a front acknowledge it, although the batch is hidden (Z2). mu is held.
func (p *Partition) claimFirst() bool {
	readsLog := is[recovering](p.state) || is[stopping](p.state)
	if !readsLog || !p.claimDue() {
		return false
	}
	// If the journal stays out of reach, the partition goes on without a claim.
	return p.claimed.failing.IsZero() || time.Since(p.claimed.failing) < claimPatience
}

// claimNow gets a claim. It counts only after a write to the ledger, which proves that no successor had claimed before.
func (p *Partition) claimNow(ctx context.Context) error {
	p.mu.Lock()
	history := historyOf(p.rec)
	p.claimed.token = 0
	if p.claimed.failing.IsZero() {
		p.claimed.failing = time.Now()
	}
	p.mu.Unlock()
	token, promised, err := p.eng.Journal.Claim(ctx, p.Key(), history)
	if err == nil {
		err = p.putAnyway(ctx, func(*ledger.PartitionState) {})
	}
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.claimed = claim{token: token, history: history}
	p.producers.SaveAhead(func() { p.eng.Journal.Observed(p) })
	p.pipe.Protect(func() { p.eng.Journal.Moved(p) }, promised)
	return nil
}

// FollowJournal lets the partition look whether it is protected, and whether its claim still counts.
func (p *Partition) FollowJournal() (protected bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tellDemand()
	switch {
	case is[closed](p.state):
		return false
	case p.claimDue():
		p.wake.Wake()
	case p.claimed != claim{} && !p.protected():
		p.claimed = claim{}
		p.producers.SaveAhead(nil)
		p.pipe.Protect(nil, 0)
	}
	return p.protected()
}

// Reach is how far a partition is safe under a claim.
type Reach struct {
	pipeline.Reach
	Token    uint64
	SourceID ledger.ID // of the topic that is mirrored; zero if that has none
}

// Reach returns false if the partition can promise nothing now.
func (p *Partition) Reach() (r Reach, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.claimed.token == 0 || p.claimed.history != historyOf(p.rec) {
		return r, false
	}
	r.Token = p.claimed.token
	r.SourceID = p.rec.SourceTopicID
	r.Reach, ok = p.pipe.Reach(p.usable(p.rec))
	return r, ok
}

// Stalled reports whether clients wait for the partition's recovery.
func (p *Partition) Stalled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.look()
	return is[recovering](p.state) && p.pipe.Held()
}

// unwritten reports whether a protected partition is new here, and no client can reach it, because all have been on the
// source for longer than a write may be under way. Its start then waits for no instance, of which one may be dead (H10).
func (p *Partition) unwritten() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.eng.store.Clients(p.rec.Mirror)
	switch {
	case !p.protected():
		return false
	case p.rec.Log.Open() != nil || p.rec.Lineage == "":
		// The log has been mirrored or written to before, or held records when Lockstep found it, which leaves its lineage id empty.
		return false
	case c.Err != nil:
		return false // It is not known where the clients are.
	case c.OnThisCluster || c.Moving:
		return false // They are on this cluster, or a switch is under way.
	case c.Unfenced:
		return false // They have left this cluster without the state FENCED, as in `switch --lost`, so some may still write here.
	}
	// Attempt is 0 if there has never been a switch. After one, an instance that has not heard of it may pass writes on until its lease in
	// the ledger ends, and its last write may take a while to land.
	return c.Attempt == 0 || time.Since(c.Since) > timing.Lease+timing.LateWrite
}
