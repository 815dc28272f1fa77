package proxy

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
)

var _ guard.Exchange = (*exchange)(nil)

// Refused implements [guard.Exchange].
func (x *exchange) Refused(what guard.Refusal) { x.s.sayRefused(x.hdr.Key, what) }

// Admit implements [guard.Exchange].
func (x *exchange) Admit(body []byte, answer moved.Edit) {
	if x.over {
		return
	}
	if body != nil {
		x.replace(body)
		x.amend = answer.Then(x.amend)
	}
	if x.s.route.handler.Takes(x.hdr) && x.s.concerns(x) {
		x.s.route.handler.Handle(x)
	} else {
		x.Forward()
	}
}

// replace gives the request another body.
func (x *exchange) replace(body []byte) {
	x.bodies = append(x.bodies, x.frame) // the header's client id lies in it
	x.frame = append(x.frame[:x.hdr.HeaderLen:x.hdr.HeaderLen], body...)
	x.s.l.holdFrame(len(x.frame), len(x.frame))
}

// sayRefused logs a refusal, because many answers have no room for the reason.
func (s *session) sayRefused(key int16, r guard.Refusal) {
	if r.What == "" {
		return
	}
	level, skipped := s.route.topology.refusals.next(time.Now())
	if r.Moved {
		s.turnedAway(key, r.What)
		s.log.Log(context.Background(), level, "a client that stays on the source is refused what has moved to the destination",
			"what", r.What,
			"client", s.visit.client.ID, "api", kmsg.NameForKey(key), "more_like_it", skipped)
		return
	}
	s.log.Log(context.Background(), level, "a client may not change what is Lockstep's own", "what", r.What,
		"api", kmsg.NameForKey(key), "more_like_it", skipped)
}

// watchStreamed shows the guard the next bytes of a Produce that streams, before the broker gets them. It returns false if it
// has closed the session.
func (s *session) watchStreamed(b []byte) bool {
	r := &s.req
	s.brief(&r.produce)
	if err := r.produce.Feed(b); err != nil {
		s.badFrame(err)
		return false
	}
	if r.left > 0 {
		return true
	}
	r.watched = false
	what, edit := r.produce.End()
	if edit == nil && len(r.produce.News) == 0 {
		return true
	}
	s.sayRefused(protocol.KeyProduce, what)
	if s.fifo.len() == 0 || s.fifo.unproven { // with acks=0, the broker closes the connection instead
		s.noteWrites(&r.produce, 0, false)
		return true
	}
	a := s.fifo.newest()
	a.edit = edit.Then(s.noteWrites(&r.produce, a.version, true))
	a.kind = respRewrite
	return true
}

// watchBuffered does the same for a whole Produce, before any handler sees it.
func (s *session) watchBuffered(x *exchange) error {
	p := &s.req.produce
	p.Begin(x.hdr.Version, &s.route.topology.own, minRequest)
	head, err := x.produceHead()
	if err == nil && head.acks == 0 {
		p.Heard = s.hearsAcks0()
		if s.visit.hearing != nil {
			s.visit.hearing.Unanswered()
		}
	}
	if h := s.homes(); h != nil && s.route.side == epoch.SideDestination {
		p.Homes = h
		p.Written = &s.visit.watch.written
	}
	s.brief(p)
	if err := p.Feed(x.frame); err != nil {
		return err
	}
	what, edit := p.End()
	s.sayRefused(protocol.KeyProduce, what)
	x.amend = edit.Then(s.noteWrites(p, x.hdr.Version, head.acks != 0))
	return nil
}

// listOwn learns the ids of Lockstep's topics, which a client may have got from another instance. It asks for all topics,
// because the spool's names are not known, and because brokers log each name that a user may not describe.
func (t *topology) listOwn(ctx context.Context) {
	_, newest, _ := t.snap.Load().common.get(protocol.KeyProduce)
	if newest < guard.ByID || time.Since(t.listed) < t.every {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, topologyTimeout)
	defer cancel()
	meta, err := ask.All(ctx, t.client)
	if err != nil {
		t.log.Debug("the topics can't be listed", "err", err)
		return
	}
	t.listed = time.Now()
	for name, topic := range meta.Topics {
		t.own.Learn(name, topic.ID)
	}
}
