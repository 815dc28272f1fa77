package virtual

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	hold "github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
)

// A front may withhold records that the other cluster lacks. The broker counts a delivery all the same, and gives a record up after
// a few (Z9). So a group that has reached such records gets no more of their partition, even if its topic is no mirror topic. The
// member keeps their locks until they are safe, and then releases them.

// Withholder is implemented by an exchange whose answer may go without some records.
type Withholder interface {
	// OnWithheld has f called on the event loop for each such partition, also after the exchange has ended. It reports
	// whether it can tell.
	OnWithheld(f func(hold.Withheld)) bool
}

// shareGate has the gate, which decides for zero_loss which records the front of the handlers' cluster may pass on. Records are safe
// once the other cluster has them. The zero value has no gate.
type shareGate struct {
	gate zeroloss.Gate
	seen atomic.Bool // it has been active

	mu     sync.Mutex
	groups map[groupPart]*withheld
	tidied time.Time
}

// groupPart names a group's share of a partition, by the brokers' topic id.
type groupPart struct {
	group string
	shareKey
}

// withheld are records that a member has locked and not got.
type withheld struct {
	hold.Withheld
	at time.Time
}

// waits reports whether the records are still not safe. After twice the time of a lock, the partition's lag tells.
func (w *withheld) waits(g zeroloss.Gate, now time.Time) bool {
	return now.Sub(w.at) < 2*parkedFor && !g.Passes(&w.Need)
}

// Protect must be called before any client's request is handled.
func (h *Handlers) Protect(g zeroloss.Gate) { h.shareGate.gate = g }

// used reports whether the proxy keeps all share sessions. That never ends, because it must bring back the partitions that have left.
func (s *shareGate) used() bool {
	if s.gate != nil && !s.seen.Load() && s.gate.Active() {
		s.seen.Store(true)
	}
	return s.seen.Load()
}

// watchGate has the exchange tell what it withholds.
func (f *shareFetch) watchGate() {
	x, ok := f.x.(Withholder)
	h := f.h
	session := f.s
	group := f.who().group
	f.told = ok && x.OnWithheld(func(w hold.Withheld) {
		s := &h.shareGate
		now := h.now()
		key := shareKey{topicIDs{h}.Own(w.ID), w.Partition}
		if p := session.parts[key]; p != nil {
			p.withheld = &withheld{w, now}
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.groups == nil {
			s.groups = map[groupPart]*withheld{}
		}
		if now.Sub(s.tidied) > parkedFor {
			s.tidied = now
			maps.DeleteFunc(s.groups, func(_ groupPart, w *withheld) bool { return !w.waits(s.gate, now) })
		}
		s.groups[groupPart{group, key}] = &withheld{w, now}
	})
}

// keptOut reports whether a partition must leave the broker's share session, so that withheld records use up no more deliveries. A
// group that is behind gets the safe records for as long as a lock lasts (parkedFor). After that, each front would use up one more
// delivery of those that the first one has withheld.
func (f *shareFetch) keptOut(p *sharePart) bool {
	s := &f.h.shareGate
	if !s.seen.Load() {
		return false
	}

	n := zeroloss.Need{Key: partkey.Of("", p.partition), ID: p.shown}
	switch lag := s.gate.Lag(&n); {
	case p.withheld != nil:
		return true // The member already locks withheld records, and any further ones would be withheld too.
	case lag >= parkedFor:
		return true // The copy has stood still for as long as a lock lasts, so withheld records would be handed out again.
	case lag >= zeroloss.LagsAfter && (!f.told || !s.gate.End(&n).Known):
		// The copy lags, so records may be withheld. That is too risky if this request won't report them (told), because nobody would
		// release them. It is also too risky if it is unknown where the safe records end.
		return true
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	key := groupPart{f.who().group, p.shareKey}
	if w := s.groups[key]; w != nil && w.waits(s.gate, f.h.now()) {
		return true
	}
	delete(s.groups, key)
	return false
}

// release returns the acknowledgements that give withheld records back once they are safe. The broker would otherwise hand them
// out again only when their locks have run out.
func (f *shareFetch) release(p *sharePart) (acks []acknowledgement) {
	w := p.withheld
	if w == nil || w.waits(f.h.shareGate.gate, f.h.now()) {
		return nil
	}
	for _, r := range w.Ranges {
		acks = append(acks, acknowledgement{FirstOffset: r.FirstOffset, LastOffset: r.LastOffset, AcknowledgeTypes: []int8{ackRelease}})
	}
	p.withheld = nil
	if p.topic == "" {
		return acks
	}
	physical, _ := p.held.physical(acks) // after a failure, the locks run out
	p.held.settle(acks)
	return physical
}
