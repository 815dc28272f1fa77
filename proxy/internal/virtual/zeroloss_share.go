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

// This file makes share groups work with zero loss, also on topics that are not mirrored into this cluster. A front withholds records that
// the other cluster doesn't have yet. The broker still counts each withheld record as delivered, and gives a record up after a few
// deliveries (Z9).
//
// So once a share group has reached withheld records, the proxy stops fetching that partition for the group. The records stay locked for
// the member. When the other cluster has them, the proxy releases the locks, and the broker delivers the records again.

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

// groupPart identifies one partition of one share group, using the brokers' topic id. Under this key, the proxy remembers the records that
// the zero-loss hold keeps from the group because the other cluster doesn't have them yet.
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

// stillUnsafe reports whether the other cluster still lacks the withheld records. While it does, the proxy doesn't fetch the partition for
// the share group. After twice the duration of a record lock, the result is always false. mustExclude then decides by the copy's lag alone.
func (w *withheldRecords) stillUnsafe(policy zeroloss.ReleasePolicy, now time.Time) bool {
	return now.Sub(w.at) < 2*parkedFor && !policy.Passes(&w.Need)
}

// SetReleasePolicy sets the zero-loss policy that decides which records share groups may get. It must be called before any client's request
// is handled.
func (h *Handlers) SetReleasePolicy(policy zeroloss.ReleasePolicy) { h.shareHold.policy = policy }

// used reports whether the zero-loss hold has ever been active. If so, the proxy handles every ShareFetch itself, so that it can take
// partitions with withheld records out of the broker's share session. The result stays true after the hold ends, because the proxy must put
// those partitions back.
func (s *shareHold) used() bool {
	if s.policy != nil && !s.everActive.Load() && s.policy.Active() {
		s.everActive.Store(true)
	}
	return s.everActive.Load()
}

// trackWithheld arranges to remember which records the zero-loss hold removes from this response. The proxy stops fetching their partitions
// until the other cluster has the records, and then releases their locks.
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

// mustExclude reports whether the proxy must stop fetching a partition for a share group because of the zero-loss hold. The broker counts a
// withheld record as delivered, and gives it up after a few deliveries.
//
// A group that is behind normally still gets the records that both clusters have. But if the copy has lagged for as long as a record lock
// lasts (parkedFor), all fetching stops. The locks of withheld records have then expired, so each front that fetched them would cost them
// another delivery.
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
		// The copy lags, so the hold may withhold records. The partition is not fetched if this request can't learn which records are
		// withheld, because nothing would release their locks. Nor is it fetched if the offset up to which both clusters have the records
		// is unknown.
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

// releaseWithheld returns RELEASE acknowledgements for the records that the zero-loss hold has kept from the member. It returns nil while
// the other cluster still lacks those records. The acknowledgements make the broker deliver the records again without waiting for their
// locks to expire.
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
