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
	if !known || l.Older(p.src) {
		return
	}
	// The failure comes before the new leader, so that nothing is fetched from another topic.
	switch {
	case l.Known:
		p.goneSince = time.Time{}
		// Another topic id means another log, whose records must not be appended to the old ones. A partition that isn't copying now checks
		// that when it resumes.
		if mirrored := p.mirroredID(); p.copying() && knownToDiffer(l.ID, mirrored) {
			p.fail(fault.ForGood(fault.Recreated, "the source topic was deleted and created again (id %s, mirrored was %s): %s",
				l.ID, mirrored, topics.Choices(p.topic)))
		}
	case p.goneSince.IsZero():
		p.goneSince = time.Now()
	case time.Since(p.goneSince) >= p.eng.Tuning.GoneAfter && p.copying():
		p.fail(fault.ForGood(fault.Deleted, "the source topic is gone from the source cluster: %s", topics.Choices(p.topic)))
	}
	if l == p.src {
		return
	}
	p.src = l
	p.pipe.SetLeaders(p.src, p.dst)
	if s, ok := p.state.(*running); ok && p.near(l.Epoch, p.rec.Work(), p.dst.Epoch) {
		s.bump = true
	}
	p.wake.Wake()
}

// knownToDiffer reports whether two topic ids prove that they are of different topics. A zero id is unknown, and proves nothing.
func knownToDiffer(a, b ledger.ID) bool { return !a.IsZero() && !b.IsZero() && a != b }

// setDest applies new metadata of the destination.
func (p *Partition) setDest(l conns.Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l == p.dst {
		p.pipe.LeaderStays()
		return
	}
	if l.Older(p.dst) {
		return
	}
	p.dst = l
	p.pipe.SetLeaders(p.src, p.dst)
	p.wake.Wake()
}

// leaders returns the partition's leaders on the source and on the destination.
func (p *Partition) leaders() (src, dst conns.Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.src, p.dst
}

// failIfRecreated fails the partition if the source's topic is not the mirrored one. New metadata only fails a
// partition that is copying at that moment. One that is resumed, recovered or restarted must check before it fetches,
// or it would append the new topic's records to the old ones. mu is held.
func (p *Partition) failIfRecreated() {
	if mirrored := p.mirroredID(); !p.src.ID.IsZero() && p.src.ID != mirrored {
		p.fail(fault.ForGood(fault.Recreated, "the source topic was deleted and created again (its id is %s, and %s was mirrored): %s",
			p.src.ID, mirrored, topics.Choices(p.topic)))
	}
}

// mirroredID is the source topic's id as it was when mirroring began, zero if
// not known. mu is held.
func (p *Partition) mirroredID() ledger.ID {
	if p.rec != nil && !p.rec.SourceTopicID.IsZero() {
		return p.rec.SourceTopicID
	}
	return p.src.ID
}

// copying reports whether the current state depends on the source. mu is held.
func (p *Partition) copying() bool {
	return is[running](p.state) || is[recovering](p.state) || is[awaiting](p.state)
}

// near reports whether the source's leader epoch sle is so close to the epoch shown to clients that the latter must be
// raised. pe is the destination's leader epoch.
func (p *Partition) near(sle int32, l *epoch.Log, pe int32) bool {
	return sle+p.eng.raise.Load()+p.lead() > l.Shown(pe)-p.eng.Tuning.fencingMargin()
}

// lead is how far the epoch shown stays ahead of the source's even before the stop, which then need not raise it. A Lockstep
// that only follows another one's switches has no front of its own.
func (p *Partition) lead() int32 {
	if p.eng.Tuning.Fronted || p.eng.store.Clients(p.eng.Mirror).Known {
		return p.eng.Tuning.BumpStep
	}
	return 0
}

// FailLoop fails a partition that is copying, because the source cluster mirrors its topic from here (M18).
func (p *Partition) FailLoop(source string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.copying() {
		p.fail(fault.ForGood(fault.Loop,
			"mirror loop: the source %s mirrors this topic from here over other clusters. Fail one of them over", source))
	}
}
