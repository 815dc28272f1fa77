package engine

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// setSource applies new metadata of the source. It does nothing unless known is set.
func (p *Partition) setSource(l conns.Leader, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !known || l.OlderThan(p.src) {
		return
	}
	// Check for failures before storing the new leader, so that nothing is fetched from a topic that was created again.
	switch {
	case l.Known:
		p.goneSince = time.Time{}
		// A different topic id means a different log, whose records must not be appended to the old ones. A partition that isn't copying
		// now makes this check when it resumes.
		if mirrored := p.mirroredID(); p.dependsOnSource() && knownToDiffer(l.ID, mirrored) {
			p.fail(fault.NewPermanent(fault.Recreated, "the source topic was deleted and created again (id %s, mirrored was %s): %s",
				l.ID, mirrored, topics.DeletedTopicAdvice(p.topic)))
		}
	case p.goneSince.IsZero():
		p.goneSince = time.Now()
	case time.Since(p.goneSince) >= p.eng.Tuning.GoneAfter && p.dependsOnSource():
		p.fail(fault.NewPermanent(fault.Deleted, "the source topic is gone from the source cluster: %s", topics.DeletedTopicAdvice(p.topic)))
	}
	if l == p.src {
		return
	}
	p.src = l
	p.pipe.SetLeaders(p.src, p.dst)
	if s, ok := p.state.(*running); ok && p.epochNeedsRaise(l.Epoch, p.rec.Work(), p.dst.Epoch) {
		s.needsRaise = true
	}
	p.task.Wake()
}

// knownToDiffer reports whether two topic ids certainly belong to different topics. It returns false if either id is zero, which means
// unknown.
func knownToDiffer(a, b ledger.ID) bool { return !a.IsZero() && !b.IsZero() && a != b }

// setDest applies new metadata of the destination.
func (p *Partition) setDest(l conns.Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l == p.dst {
		p.pipe.ConfirmSameLeader()
		return
	}
	if l.OlderThan(p.dst) {
		return
	}
	p.dst = l
	p.pipe.SetLeaders(p.src, p.dst)
	p.task.Wake()
}

// leaders returns the partition's leaders on the source and on the destination.
func (p *Partition) leaders() (src, dst conns.Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.src, p.dst
}

// failIfRecreated fails the partition if the source topic was deleted and created again. setSource makes the same check, but only for a
// partition that is copying at that moment. So a partition that resumes, recovers or restarts must call failIfRecreated before it fetches.
// Otherwise it would append the new topic's records to the old ones. The caller holds mu.
func (p *Partition) failIfRecreated() {
	if mirrored := p.mirroredID(); !p.src.ID.IsZero() && p.src.ID != mirrored {
		p.fail(fault.NewPermanent(fault.Recreated, "the source topic was deleted and created again (its id is %s, and %s was mirrored): %s",
			p.src.ID, mirrored, topics.DeletedTopicAdvice(p.topic)))
	}
}

// mirroredID returns the id that the source topic had when mirroring began, or zero if the id is unknown. The caller holds mu.
func (p *Partition) mirroredID() ledger.ID {
	if p.rec != nil && !p.rec.SourceTopicID.IsZero() {
		return p.rec.SourceTopicID
	}
	return p.src.ID
}

// dependsOnSource reports whether the partition is copying from the source, or is in a recovery that leads back to copying. The caller
// holds mu.
func (p *Partition) dependsOnSource() bool {
	return is[running](p.state) || is[recovering](p.state) || is[uleRecovery](p.state)
}

// epochNeedsRaise reports whether the leader epoch that clients see on the destination must be raised. That epoch must stay a safe margin
// above the source's, because mirrored records carry the source's epochs. sle is the source's leader epoch, and pe is the destination
// broker's.
func (p *Partition) epochNeedsRaise(sle int32, l *epoch.Log, pe int32) bool {
	return sle+p.eng.frontEpochRaise.Load()+p.epochHeadroom() > l.Shown(pe)-p.eng.Tuning.fencingMargin()
}

// epochHeadroom returns an extra amount by which the destination's leader epoch, as clients see it, exceeds the source's during mirroring.
// With this headroom, a failover need not raise the epoch. The result is 0 unless the mirror's clients can be switched, by a front of this
// or another Lockstep installation.
func (p *Partition) epochHeadroom() int32 {
	if p.eng.Tuning.Fronted || p.eng.store.ClientLocation(p.eng.Mirror).Known {
		return p.eng.Tuning.BumpStep
	}
	return 0
}

// FailLoop fails the partition if it is copying. It is called when the mirrors form a loop: the source cluster mirrors the topic from this
// destination (M18).
func (p *Partition) FailLoop(source string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dependsOnSource() {
		p.fail(fault.NewPermanent(fault.Loop,
			"mirror loop: the source %s mirrors this topic from here over other clusters. Fail one of them over", source))
	}
}
