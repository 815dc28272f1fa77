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

// LogRefusal implements [guard.Exchange].
func (x *exchange) LogRefusal(what guard.Refusal) { x.s.logRefusal(x.hdr.Key, what) }

// Admit implements [guard.Exchange].
func (x *exchange) Admit(body []byte, edit moved.Edit) {
	if x.ended {
		return
	}
	if body != nil {
		x.replace(body)
		x.responseEdit = edit.Then(x.responseEdit)
	}
	if x.s.route.handler.Intercepts(x.hdr) && x.s.needsHandler(x) {
		x.s.route.handler.Handle(x)
	} else {
		x.Forward()
	}
}

// replace gives the request another body.
func (x *exchange) replace(body []byte) {
	x.bodies = append(x.bodies, x.frame) // The old frame is kept, because x.hdr.ClientID points into it.
	x.frame = append(x.frame[:x.hdr.HeaderLen:x.hdr.HeaderLen], body...)
	x.s.l.countFrameBytes(len(x.frame), len(x.frame))
}

// logRefusal logs why package guard has refused a request. The log is needed because many responses have no field for the reason.
func (s *session) logRefusal(key int16, r guard.Refusal) {
	if r.What == "" {
		return
	}
	level, skipped := s.route.topology.refusals.next(time.Now())
	if r.Moved {
		s.recordRefusal(key, r.What)
		s.log.Log(context.Background(), level, "a client that stays on the source is refused what has moved to the destination",
			"what", r.What,
			"client", s.frontState.client.ID, "api", kmsg.NameForKey(key), "more_like_it", skipped)
		return
	}
	s.log.Log(context.Background(), level, "a client may not change what is Lockstep's own", "what", r.What,
		"api", kmsg.NameForKey(key), "more_like_it", skipped)
}

// guardStreamed passes the next bytes of a streaming Produce to package guard, before the broker gets them. It returns false if it has
// closed the session.
func (s *session) guardStreamed(b []byte) bool {
	r := &s.req
	s.configureGuard(&r.produce)
	if err := r.produce.Feed(b); err != nil {
		s.badFrame(err)
		return false
	}
	if r.left > 0 {
		return true
	}
	r.isProduce = false
	what, edit := r.produce.End()
	if edit == nil && len(r.produce.NewFacts) == 0 {
		return true
	}
	s.logRefusal(protocol.KeyProduce, what)
	if s.inflight.len() == 0 || s.inflight.newestIsAcks0 {
		// With acks=0 there is no response into which a refusal could be put. But the guard has spoilt the name of any refused topic. So
		// the write fails at the broker, which then closes the connection.
		s.recordWrites(&r.produce, 0, false)
		return true
	}
	a := s.inflight.newest()
	a.edit = edit.Then(s.recordWrites(&r.produce, a.version, true))
	a.kind = respRewrite
	return true
}

// guardBuffered lets package guard check a buffered Produce for writes to forbidden topics, such as Lockstep's own. It runs before any
// handler sees the request.
func (s *session) guardBuffered(x *exchange) error {
	p := &s.req.produce
	p.Begin(x.hdr.Version, &s.route.topology.ownTopics, minRequest)
	head, err := x.produceHead()
	if err == nil && head.acks == 0 {
		p.OnTopic = s.acks0Callback()
		if s.frontState.sampler != nil {
			s.frontState.sampler.ExpectNoResponse()
		}
	}
	if h := s.homes(); h != nil && s.route.side == epoch.SideDestination {
		p.Homes = h
		p.TopicNames = &s.frontState.usage.written
	}
	s.configureGuard(p)
	if err := p.Feed(x.frame); err != nil {
		return err
	}
	what, edit := p.End()
	s.logRefusal(protocol.KeyProduce, what)
	x.responseEdit = edit.Then(s.recordWrites(p, x.hdr.Version, head.acks != 0))
	return nil
}

// listOwnTopics fetches the ids of Lockstep's own topics, so that the proxy can refuse a Produce that names such a topic by id. Reading the
// ids from clients' Metadata responses is not enough, because a client may have got its metadata through another instance.
//
// listOwnTopics requests the metadata of all topics, instead of naming Lockstep's topics, for two reasons. The names of the spool topics
// are not known. And if a request names a topic that the user may not describe, the broker logs the denial.
func (t *topology) listOwnTopics(ctx context.Context) {
	_, newest, _ := t.snap.Load().common.get(protocol.KeyProduce)
	if newest < guard.ProduceByIDVersion || time.Since(t.listed) < t.interval {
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
		t.ownTopics.Learn(name, topic.ID)
	}
}
