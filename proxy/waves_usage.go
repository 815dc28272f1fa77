package proxy

import (
	"cmp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
)

// A front with rules notes what each client writes and reads. The guard names the topics of every Produce anyway. Of the other
// requests a sample is buffered: a client repeats itself, and a request that names something new mostly has a new size.

// watch is a session's part in that.
type watch struct {
	rules   *waves.Rules // under which the client has last named all that it reads
	facts   map[waves.Fact]struct{}
	renewed time.Time
	missed  bool // a Produce that passed without rules may be under way, so facts may lack its topics
	// asked has the topics of writes that the broker has yet to allow. They count for no wave, but a switch must wait for them.
	asked map[waves.Fact]struct{}
	// shares has the topics of the share session. It is nil until the client has named them all.
	shares map[[16]byte]bool

	written guard.Written

	period time.Time // when the sample began
	sample []requestShape
}

type requestShape struct {
	key  int16
	size int32
}

const (
	samplePeriod = 10 * time.Second
	sampleSize   = 16 // requests of one API in a period
	// sessionFacts bounds a session's memory. Further facts go to the table each time.
	sessionFacts = 1024
)

var _ guard.Door = (*session)(nil)

// rules returns nil unless the session's front has any.
func (s *session) rules() *waves.Rules {
	if f := s.front; f != nil {
		return f.rules.Load()
	}
	return nil
}

// Closed returns the rules if the session leads to the source, and otherwise nil.
func (s *session) Closed() *waves.Rules {
	if s.route.side != epoch.SideSource {
		return nil
	}
	return s.rules()
}

// Closed implements [guard.Exchange].
func (x *exchange) Closed() *waves.Rules { return x.s.Closed() }

// brief tells the guard of a Produce whom to tell what it sees, and what is closed.
func (s *session) brief(p *guard.Produce) {
	p.Writer = s
	p.Door = nil
	p.Closed = nil
	if s.rules() != nil {
		p.Closed = s.Closed()
		p.Door = s
	} else {
		s.visit.watch.missed = true
	}
}

// Knows implements [guard.Door].
func (s *session) Knows(kind waves.Kind, byID bool, name []byte) bool {
	if _, known := s.visit.watch.facts[waves.Fact{Kind: kind, ByID: byID, Name: string(name)}]; known {
		return true
	}
	return s.writesAfar(waves.Fact{Kind: kind, ByID: byID, Name: string(name)})
}

// noteAllowed returns the edit that notes a request's facts once the broker has allowed them, or nil if none is new. Otherwise
// anybody could hold up a switch, or close a group on the source, by naming it.
func (s *session) noteAllowed(key, version int16, facts []waves.Fact) moved.Edit {
	facts = slices.DeleteFunc(facts, func(f waves.Fact) bool {
		_, known := s.visit.watch.facts[f]
		return known
	})
	if len(facts) == 0 {
		return nil
	}
	return func(answer []byte) ([]byte, error) {
		for _, f := range guard.Allowed(key, version, answer, facts) {
			s.noteFact(f)
		}
		return answer, nil
	}
}

// noteWrites is noteAllowed for a Produce. One with acks=0 has no answer to wait for, and its writer must not be overlooked.
func (s *session) noteWrites(p *guard.Produce, version int16, answered bool) moved.Edit {
	w := &s.visit.watch
	if answered {
		for _, f := range p.News {
			if w.asked == nil {
				w.asked = map[waves.Fact]struct{}{}
			}
			if len(w.asked) < sessionFacts {
				w.asked[f] = struct{}{}
			}
		}
		return s.noteAllowed(protocol.KeyProduce, version, p.News)
	}
	for _, f := range p.News {
		s.noteFact(f)
	}
	return nil
}

func (s *session) noteFact(f waves.Fact) {
	w := &s.visit.watch
	if w.facts == nil {
		w.facts = map[waves.Fact]struct{}{}
		w.renewed = s.active
	}
	if len(w.facts) < sessionFacts {
		w.facts[f] = struct{}{}
	}
	s.p.uses.Note(*s.visit.client, f, s.active)
}

// renewFacts keeps all that a client has done up to date while it is there. A reader of an idle topic never names it again.
func (s *session) renewFacts() {
	if w := &s.visit.watch; s.active.Sub(w.renewed) >= waves.Renewal && s.rules() != nil {
		w.renewed = s.active
		for f := range w.facts {
			s.p.uses.Note(*s.visit.client, f, s.active)
		}
	}
}

// looksInto reports whether a request must be buffered for lookInto.
func (s *session) looksInto(h requestHead) bool {
	r := s.rules()
	w := &s.visit.watch
	if r == nil {
		return false
	}
	if h.key == protocol.KeyProduce { // it may have to wait for its topic's home
		return r.Homes != nil && s.route.side == epoch.SideDestination
	}
	closed := s.route.side == epoch.SideSource && len(r.Topics)+len(r.Groups) > 0
	switch {
	case h.key == protocol.KeyFetch && w.rules != r:
		// The client's fetch session may hold topics that were not seen under these rules.
		return true
	case h.key == protocol.KeyShareFetch:
		// The front must know all topics of a share session, so it reads each of the session's requests.
		return true
	case r.Homes != nil && guard.NeedsHomes(h.key, s.route.side):
		// The request may be about a topic or a group that lives on the other cluster.
		return true
	case h.key != protocol.KeyFetch && h.key != protocol.KeyInitProducerID && !guard.NamesGroup(h.key):
		// Such a request matters only if it may change a topic that is closed on the source.
		return closed && guard.ChangesTopics(h.key)
	}
	// While nothing is closed, a sample of the requests is enough to learn what the client uses.
	return closed || w.samples(h, s.active)
}

func (w *watch) samples(h requestHead, now time.Time) bool {
	if now.Sub(w.period) >= samplePeriod {
		w.period = now
		w.sample = w.sample[:0]
	}
	taken := 0
	for _, shape := range w.sample {
		if shape.key == h.key {
			taken++
			if shape.size == int32(h.size) {
				return false
			}
		}
	}
	return taken < sampleSize
}

// lookInto notes what a whole request names, and decides whether the guard must see it.
func (s *session) lookInto(x *exchange, h requestHead) {
	r := s.rules()
	w := &s.visit.watch
	if r == nil || !h.looked {
		return
	}
	if h.key == protocol.KeyProduce {
		x.guarded = s.req.produce.Homeless
		return
	}
	if w.samples(h, s.active) {
		w.sample = append(w.sample, requestShape{h.key, int32(h.size)})
	}
	body := x.frame[x.hdr.HeaderLen:]
	closed := s.Closed()
	if h.key == protocol.KeyFetch {
		s.lookIntoFetch(x, body, r)
		return
	}
	if h.key == protocol.KeyShareFetch {
		s.lookIntoShareFetch(x, body)
		return
	}
	if h.key == protocol.KeyListOffsets {
		x.guarded = true
		x.amend = s.beforeFence(h.version)
		return
	}
	group, transaction := guard.Names(x.hdr, body)
	// closed has the topics and groups that other mirrors or waves have moved off the source, or are moving. It is nil on the
	// destination. Package guard must refuse a change to those, or to anything else that lives on the other cluster, because the broker
	// would accept it and it would be lost.
	mayTouchClosed := closed != nil && (guard.ChangesTopics(h.key) || closed.Groups[string(group)] != "")
	if mayTouchClosed || s.needsHomes(h.key, string(group)) {
		x.guarded = true
	}
	facts := []waves.Fact{{Kind: waves.Transacts, Name: string(transaction)}, {Kind: waves.Joins, Name: string(group)}}
	x.amend = s.noteAllowed(h.key, h.version, slices.DeleteFunc(facts, func(f waves.Fact) bool { return f.Name == "" }))
}

// lookIntoFetch ends a fetch session that may hold topics which were not seen under the rules r. The client then names them all.
func (s *session) lookIntoFetch(x *exchange, body []byte, r *waves.Rules) {
	var q protocol.FetchRequest
	if q.Decode(x.hdr.Version, body) != nil {
		return // the broker refuses it
	}
	kind := waves.Reads
	if q.IsolationLevel == 1 {
		kind = waves.ReadsCommitted
	}
	var facts []waves.Fact
	for _, t := range q.Topics {
		facts = append(facts, waves.Fact{Kind: kind, ByID: t.Name == "", Name: cmp.Or(t.Name, string(t.ID[:]))})
	}
	refused := slices.ContainsFunc(q.Topics, func(t protocol.FetchRequestTopic) bool {
		_, c, _ := s.Closed().Topic(t.Name, t.ID)
		return c.Moved
	})
	w := &s.visit.watch
	if q.SessionEpoch <= 0 {
		w.rules = r
		x.guarded = refused
	} else if refused || w.rules != r {
		x.local = noFetchSession(x.hdr.Version)
		return
	}
	x.amend = s.noteAllowed(x.hdr.Key, x.hdr.Version, facts)
}

// lookIntoShareFetch ends a share session only if its topics are not known or one has moved, because its records are then
// delivered again.
func (s *session) lookIntoShareFetch(x *exchange, body []byte) {
	q := kmsg.NewPtrShareFetchRequest()
	w := &s.visit.watch
	if protocol.DecodeBody(x.hdr.Version, body, q) != nil || q.ShareSessionEpoch < 0 {
		return
	}
	if q.ShareSessionEpoch == 0 {
		w.shares = map[[16]byte]bool{}
	}
	var facts []waves.Fact
	for _, t := range q.Topics {
		facts = append(facts, waves.Fact{Kind: waves.Reads, ByID: true, Name: string(t.TopicID[:])})
		if w.shares != nil && len(w.shares) < sessionFacts {
			w.shares[t.TopicID] = true
		}
	}
	refused := false
	for id := range w.shares {
		_, c, _ := s.Closed().Topic("", id)
		refused = refused || c.Moved
	}
	if q.ShareSessionEpoch == 0 {
		x.guarded = x.guarded || refused
	} else if refused || w.shares == nil {
		x.local = (&kmsg.ShareFetchResponse{Version: q.Version, ErrorCode: kerr.ShareSessionNotFound.Code}).AppendTo(nil)
		return
	}
	x.amend = s.noteAllowed(x.hdr.Key, x.hdr.Version, facts)
}
