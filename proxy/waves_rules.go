package proxy

import (
	"context"
	"fmt"
	"reflect"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// SetRules says what the front refuses on the source, from the next request on. The rules close the topics and groups that another
// mirror or wave has moved to the destination, or is moving. While the front has rules, it also notes what its clients do in
// [Proxy.Uses]. r may be nil. SetRules does not block.
func (f *Front) SetRules(r *waves.Rules) {
	if !reflect.DeepEqual(r, f.rules.Load()) {
		f.rules.Store(r)
	}
}

// Uses returns the table in which the fronts note what their clients do.
func (p *Proxy) Uses() *waves.Table { return &p.uses }

// settling is a session's part in [Front.Settle].
type settling struct {
	round  int64 // the newest in which its open writes were marked
	paused bool  // its next request waits until they can be
}

// Settle returns nil once the source has handled every write that the front had let in before the call, and that may touch what
// its rules close. Unlike Fence, it holds a client back only until the request that it is sending is on its way.
func (f *Front) Settle(ctx context.Context) error {
	if err := f.settles.Take(ctx); err != nil {
		return err
	}
	defer f.settles.End()
	f.round++
	for round := f.round; ; backoff.Sleep(ctx, fencePoll) {
		over := ctx.Err() != nil
		busy, err := f.p.onLoops(func(l *loop) (n int) {
			f.sessionsOn(l, func(s *session) {
				if s.unsettledSince(round, over) {
					n++
				}
			})
			for _, of := range l.orphans {
				if of == f && !f.showsDestination() {
					n++
				}
			}
			return n
		})
		switch {
		case err != nil || busy == 0:
			return err
		case over:
			return fmt.Errorf("the source has not answered the writes of mirror %q's clients (connections that wait: %d): %w",
				f.mirror, busy, context.Cause(ctx))
		}
	}
}

// unsettledSince reports whether the broker may still handle a write that the session had let in when it first heard of a round, which
// is one call of Settle. over says that this call has run out of time.
func (s *session) unsettledSince(round int64, over bool) bool {
	s.enter()
	defer s.leave()
	st := &s.visit.settling
	st.paused = false
	if s.upstream == nil || s.route.side != epoch.SideSource {
		return false
	}
	if st.round != round {
		aside := s.producesAside()
		counts := func(key int16) bool { return switched.KindOf(key).Changes() && (!aside || key != protocol.KeyProduce) }
		sending := s.req.midFrame() || s.fifo.unproven
		r := &s.req
		if aside {
			// The session writes no topic that is leaving, and the rules will refuse one that the rest of a Produce names. So Settle
			// waits only for a half-read request of another API. r.watched marks a Produce that streams.
			streamsOther := r.left > 0 && !r.watched
			buffersOther := r.size > 0 && r.head.key != protocol.KeyProduce
			sending = streamsOther || buffersOther
		}
		if sending {
			s.prove()
			if s.closed {
				return true // it may be an orphan now
			}
			sending = s.req.midFrame() || s.fifo.unproven
		}
		writes := func(x *exchange) bool { return x != nil && counts(x.hdr.Key) }
		if sending || writes(s.x) || writes(s.waiting) {
			st.paused = !over
			return true
		}
		st.round = round
		for a := range s.fifo.all {
			// Settle waits for the response to each write. A Produce with acks=0 gets none, so the response to the next request
			// (a.proves) stands in for it.
			provesProduce := a.proves && !aside
			a.settles = provesProduce || counts(a.key)
		}
	}
	for a := range s.fifo.all {
		if a.settles {
			return true
		}
	}
	return false
}

// producesAside reports whether the session is known to have written no topic that is leaving the source. Its records may
// take long, as under a quota, and are no concern of that switch.
func (s *session) producesAside() bool {
	r := s.rules()
	w := &s.visit.watch
	if r == nil || w.missed {
		// The front notes a Produce's topics only while it has rules. It has none, or a Produce has passed without any (missed), so the
		// session may have written any topic.
		return false
	}
	// facts has what the broker has allowed the client to do, and asked has the writes that it has yet to allow.
	return stayPut(r, w.facts) && stayPut(r, w.asked)
}

// stayPut reports whether the facts, which say what a client has done, name no write to a topic that is leaving the source. A session
// keeps only sessionFacts of them, so a full set proves nothing.
func stayPut(r *waves.Rules, facts map[waves.Fact]struct{}) bool {
	if len(facts) >= sessionFacts {
		return false
	}
	for f := range facts {
		if f.Kind != waves.Writes {
			continue
		}
		name := f.Name
		id := [16]byte{}
		if f.ByID {
			name = ""
			id = [16]byte([]byte(f.Name))
		}
		if _, _, closed := r.Topic(name, id); closed {
			// The topic has moved to the destination or is moving, so a write that lands late on the source would be lost.
			return false
		}
		if r.Homes != nil && r.Homes.Topic(name, id).Moving {
			// A switch is moving the topic. r.Topic misses one that is too new for the ledger, but Homes knows which wave selects it.
			return false
		}
	}
	return true
}

// withholds reports whether the client must not get the records in a response. While a switch makes this front's requests wait, other
// mirrors' topics go on growing. A long poll would carry their reader past the offsets that the switch copies, and the reader would be
// out of range on the destination (W31).
func (s *session) withholds(key int16) bool {
	f := s.front
	if f == nil || key != protocol.KeyFetch {
		return false
	}
	r := f.rules.Load()
	g := f.routing.Load()
	switch {
	case r == nil || !r.Siblings:
		// The source has no other mirror, whose topics could go on growing.
		return false
	case s.route.side != epoch.SideSource:
		// The records come from the destination, so they are not ahead of the copy.
		return false
	}
	// The front makes requests wait for a switch (levelShut), or it has moved to the other cluster before this connection.
	return g.level == levelShut || g.route != s.route
}

// withhold replaces the records of an answer that has not begun.
func (s *session) withhold(a *awaited) {
	version := a.version
	a.kind = respRewrite
	a.edit = func([]byte) ([]byte, error) { return s.noRecords(version), nil }
}
