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

// With zero loss, a front withholds records that the other cluster doesn't have yet. The broker still counts a delivery for each withheld
// record, and gives a record up after a few deliveries (Z9). So once a share group has reached withheld records, the proxy stops fetching
// that partition for the group, even if the topic is not a mirror topic. The member keeps its locks until the other cluster has the
// records, and then the proxy releases them.

// Withholder is an optional interface of an Exchange. It reports which records the hold of zero_loss has removed from a response, because
// the other cluster doesn't have them yet. The ShareFetch handler uses it to learn which locked records the member did not get.
type Withholder interface {
	// OnWithheld registers f, which is called on the event loop for each partition with withheld records, even after the exchange has
	// ended. OnWithheld returns false if the exchange can't report withheld records.
	OnWithheld(f func(hold.Withheld)) bool
}

// shareHold is the state of the zero-loss hold for share groups, shared by all connections. It has the policy that decides which records
// the front may pass on, and it remembers in which partitions each group has reached withheld records. In the zero value, nothing is
// withheld.
type shareHold struct {
	policy     zeroloss.ReleasePolicy
	everActive atomic.Bool // the policy has been active at some time

	mu       sync.Mutex
	groups   map[groupPart]*withheldRecords
	prunedAt time.Time
}

// groupPart identifies one partition as consumed by one share group, using the brokers' topic id. It is the key under which the group's
// withheld records are remembered.
type groupPart struct {
	group string
	shareKey
}

// withheldRecords describes records that a share group member has locked but not received, because the zero-loss hold removed them from the
// response. The proxy keeps it to release the locks once the other cluster has the records.
type withheldRecords struct {
	hold.Withheld
	at time.Time
}

// stillUnsafe reports whether the records must still be withheld because the other cluster doesn't have them. It returns false after twice
// the duration of a share group's record lock. From then on, only the copy's lag decides whether the partition is fetched.
func (w *withheldRecords) stillUnsafe(policy zeroloss.ReleasePolicy, now time.Time) bool {
	return now.Sub(w.at) < 2*parkedFor && !policy.Passes(&w.Need)
}

// SetReleasePolicy sets the zero-loss policy that decides which records share groups may get. It must be called before any client's request
// is handled.
func (h *Handlers) SetReleasePolicy(policy zeroloss.ReleasePolicy) { h.shareHold.policy = policy }

// used reports whether the zero-loss hold has ever been active, in which case the proxy keeps all share sessions. The result never becomes
// false again, because the proxy must add the partitions back that it has removed from the broker's sessions.
func (s *shareHold) used() bool {
	if s.policy != nil && !s.everActive.Load() && s.policy.Active() {
		s.everActive.Store(true)
	}
	return s.everActive.Load()
}

// trackWithheld registers a callback that remembers which records the exchange withholds from the response.
func (f *shareFetch) trackWithheld() {
	x, ok := f.x.(Withholder)
	h := f.h
	session := f.s
	group := f.memberKey().group
	f.reportsWithheld = ok && x.OnWithheld(func(w hold.Withheld) {
		s := &h.shareHold
		now := h.now()
		key := shareKey{topicIDs{h}.Own(w.ID), w.Partition}
		if p := session.parts[key]; p != nil {
			p.withheld = &withheldRecords{w, now}
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.groups == nil {
			s.groups = map[groupPart]*withheldRecords{}
		}
		if now.Sub(s.prunedAt) > parkedFor {
			s.prunedAt = now
			maps.DeleteFunc(s.groups, func(_ groupPart, w *withheldRecords) bool { return !w.stillUnsafe(s.policy, now) })
		}
		s.groups[groupPart{group, key}] = &withheldRecords{w, now}
	})
}

// mustExclude reports whether a partition must be removed from the broker's share session, so that withheld records use up no more
// deliveries. A group that is behind still gets the records that both clusters have. That ends when the copy has lagged for as long as a
// record lock lasts (parkedFor). The locks of withheld records then expire, and each further front would use up one more of their
// deliveries.
func (f *shareFetch) mustExclude(p *sharePart) bool {
	s := &f.h.shareHold
	if !s.everActive.Load() {
		return false
	}

	n := zeroloss.Need{Key: partkey.Of("", p.partition), ID: p.clientTopicID}
	switch lag := s.policy.Lag(&n); {
	case p.withheld != nil:
		return true // The member already has locks on withheld records, and any further records would be withheld too.
	case lag >= parkedFor:
		return true // The copy has made no progress for the duration of a lock, so the broker would deliver withheld records again.
	case lag >= zeroloss.LagsAfter && (!f.reportsWithheld || !s.policy.End(&n).Known):
		// The copy lags, so records may be withheld. Fetching is then too risky in two cases. The exchange can't report withheld records,
		// so nothing would release them. Or it is unknown up to which offset both clusters have the records.
		return true
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	key := groupPart{f.memberKey().group, p.shareKey}
	if w := s.groups[key]; w != nil && w.stillUnsafe(s.policy, f.h.now()) {
		return true
	}
	delete(s.groups, key)
	return false
}

// releaseWithheld returns the acknowledgements that release withheld records once the other cluster has them. The broker would otherwise
// deliver the records again only when their locks have expired.
func (f *shareFetch) releaseWithheld(p *sharePart) (acks []acknowledgement) {
	w := p.withheld
	if w == nil || w.stillUnsafe(f.h.shareHold.policy, f.h.now()) {
		return nil
	}
	for _, r := range w.Ranges {
		acks = append(acks, acknowledgement{FirstOffset: r.FirstOffset, LastOffset: r.LastOffset, AcknowledgeTypes: []int8{ackRelease}})
	}
	p.withheld = nil
	if p.topic == "" {
		return acks
	}
	physical, _ := p.unacked.translateAcks(acks) // If the translation fails, the locks simply expire.
	p.unacked.removeAcked(acks)
	return physical
}
