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

// SetRules sets which topics and groups the front refuses on the source, from the next request on. These are the topics and groups that
// another mirror or wave has moved to the destination, or is moving. While the front has rules, it also stores in [Proxy.Uses] which topics
// and groups its clients use. r may be nil. SetRules does not block.
func (f *Front) SetRules(r *waves.Rules) {
	if !reflect.DeepEqual(r, f.rules.Load()) {
		f.rules.Store(r)
	}
}

// Uses returns the table in which the fronts store which topics, groups and transactional ids their clients use.
func (p *Proxy) Uses() *waves.Table { return &p.uses }

// settleState is one connection's progress during a call of [Front.Settle]. Before a wave's topics leave the source, that call waits until
// the source has handled the writes that the front had already passed on.
type settleState struct {
	// round is the number of the latest call of Settle that has flagged this session's writes in flight, in order to wait for their
	// responses.
	round int64
	// paused makes the client's next request wait. Settle can flag the writes to wait for only after the current request has gone to the
	// broker.
	paused bool
}

// Settle waits until the source has handled earlier writes to the topics and groups that are being switched. The caller has first made the
// front refuse new writes to those topics and groups (SetRules). Settle covers each write that the front had accepted before the call,
// unless the write certainly concerns other topics.
//
// Other requests go on meanwhile, unlike with [Front.Fence]. Settle delays a client only until the client's current request has been passed
// on.
func (f *Front) Settle(ctx context.Context) error {
	if err := f.settleLock.Acquire(ctx); err != nil {
		return err
	}
	defer f.settleLock.Release()
	f.settleRound++
	for round := f.settleRound; ; backoff.Sleep(ctx, fencePoll) {
		over := ctx.Err() != nil
		busy, err := f.p.onLoops(func(l *loop) (n int) {
			f.sessionsOn(l, func(s *session) {
				if s.hasUnsettledWrites(round, over) {
					n++
				}
			})
			for _, of := range l.orphans {
				if of == f && !f.routesToDestination() {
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

// hasUnsettledWrites reports whether the source has yet to handle a write of this session that [Front.Settle] waits for. Settle ignores
// writes that arrive after it has first checked the session. round identifies the call of Settle, and over is true if that call has run out
// of time.
func (s *session) hasUnsettledWrites(round int64, over bool) bool {
	s.enter()
	defer s.leave()
	st := &s.frontState.settle
	st.paused = false
	if s.upstream == nil || s.route.side != epoch.SideSource {
		return false
	}
	if st.round != round {
		noMovingTopic := s.writesNoMovingTopic()
		counts := func(key int16) bool {
			return switched.KindOf(key).IsWrite() && (!noMovingTopic || key != protocol.KeyProduce)
		}
		sending := s.req.midFrame() || s.inflight.newestIsAcks0
		r := &s.req
		if noMovingTopic {
			// The session has so far written to no topic that is being switched to the destination. A half-read Produce may still name such
			// a topic, but the front would refuse that write. So Settle need not wait for a half-read request if it is a Produce.
			streamsOther := r.left > 0 && !r.isProduce
			buffersOther := r.size > 0 && r.head.key != protocol.KeyProduce
			sending = streamsOther || buffersOther
		}
		if sending {
			s.sendProbe()
			if s.closed {
				return true // the broker may still handle the closed session's writes
			}
			sending = s.req.midFrame() || s.inflight.newestIsAcks0
		}
		writes := func(x *exchange) bool { return x != nil && counts(x.hdr.Key) }
		if sending || writes(s.x) || writes(s.waiting) {
			st.paused = !over
			return true
		}
		st.round = round
		for a := range s.inflight.all {
			// Settle waits for the response to each write. A Produce with acks=0 gets none, so Settle waits for the response to the next
			// request instead.
			confirmsProduce := a.afterAcks0 && !noMovingTopic
			a.settleWaits = confirmsProduce || counts(a.key)
		}
	}
	for a := range s.inflight.all {
		if a.settleWaits {
			return true
		}
	}
	return false
}

// writesNoMovingTopic reports whether it is certain that the session has written only to topics that stay on the source. A switch of other
// topics then need not wait for the session's writes, which a quota may delay for long.
func (s *session) writesNoMovingTopic() bool {
	r := s.rules()
	w := &s.frontState.usage
	if r == nil || w.missed {
		// The front remembers a Produce's topics only while SetRules has given it rules for moving topics. It has no such rules now, or had
		// none when a Produce passed. So the session may have written to any topic.
		return false
	}
	// The topics that the client has written are in two sets. w.facts has the topics for which the broker has authorised a write, and those
	// written with acks=0. w.unconfirmed has the topics of writes that may still await their response.
	return noMovingTopics(r, w.facts) && noMovingTopics(r, w.unconfirmed)
}

// noMovingTopics reports whether a client has written only to topics that stay on the source. The argument facts lists the topics and
// groups that the client has used. That list is limited to sessionFacts entries. If it has reached the limit, topics may be missing from
// it, so the result is false.
func noMovingTopics(r *waves.Rules, facts map[waves.Fact]struct{}) bool {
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
			// The topic has moved to the destination, or is moving. If the source appended the client's write after the last records were
			// copied, the write would be lost.
			return false
		}
		if r.Homes != nil && r.Homes.Topic(name, id).Moving {
			// A switch is moving the topic. r.Topic misses a topic that is too new to be in the ledger, but r.Homes can find the wave that
			// selects it.
			return false
		}
	}
	return true
}

// withholdsRecords reports whether a Fetch response must be emptied because of a switch. A client of this front may also read topics that
// belong to another mirror of the same source. The switch doesn't pause the producers of those topics, so a long poll could return records
// beyond the offsets that the switch copies. The consumer would then be out of range on the destination (W31).
func (s *session) withholdsRecords(key int16) bool {
	f := s.front
	if f == nil || key != protocol.KeyFetch {
		return false
	}
	r := f.rules.Load()
	g := f.routing.Load()
	switch {
	case r == nil || !r.Siblings:
		// This front's mirror is the only mirror of the source. So the switch pauses the writes to all mirrored topics.
		return false
	case s.route.side != epoch.SideSource:
		// The records come from the destination, so they are not ahead of the copy.
		return false
	}
	// A switch is making the front's requests wait (levelShut), or the front has already changed clusters and this connection has not moved
	// yet.
	return g.level == levelShut || g.route != s.route
}

// withholdRecords arranges that the client gets a response without records for the Fetch request a. The broker's response must not have
// begun to stream.
func (s *session) withholdRecords(a *inflightRequest) {
	version := a.version
	a.kind = respRewrite
	a.edit = func([]byte) ([]byte, error) { return s.noRecordsBody(version), nil }
}
