package proxy

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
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
	// shares has the topics of the share session. It is nil until the client has named them all.
	shares map[[16]byte]bool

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
	if p.Door, p.Closed = nil, nil; s.rules() != nil {
		p.Door, p.Closed = s, s.Closed()
	}
}

// Saw implements [guard.Door].
func (s *session) Saw(kind waves.Kind, byID bool, name []byte) {
	if _, known := s.visit.watch.facts[waves.Fact{Kind: kind, ByID: byID, Name: string(name)}]; !known {
		s.noteFact(waves.Fact{Kind: kind, ByID: byID, Name: string(name)})
	}
}

func (s *session) noteFact(f waves.Fact) {
	w := &s.visit.watch
	if w.facts == nil {
		w.facts, w.renewed = map[waves.Fact]struct{}{}, s.active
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
	r, w := s.rules(), &s.visit.watch
	if r == nil || h.key == protocol.KeyProduce {
		return false
	}
	closed := s.route.side == epoch.SideSource && len(r.Topics)+len(r.Groups) > 0
	switch {
	case h.key == protocol.KeyFetch && w.rules != r, h.key == protocol.KeyShareFetch:
		return true
	case h.key != protocol.KeyFetch && h.key != protocol.KeyInitProducerID && !guard.NamesGroup(h.key):
		return closed && guard.ChangesTopics(h.key)
	}
	return closed || w.samples(h, s.active)
}

func (w *watch) samples(h requestHead, now time.Time) bool {
	if now.Sub(w.period) >= samplePeriod {
		w.period, w.sample = now, w.sample[:0]
	}
	taken := 0
	for _, shape := range w.sample {
		if shape.key == h.key {
			if taken++; shape.size == int32(h.size) {
				return false
			}
		}
	}
	return taken < sampleSize
}

// lookInto notes what a whole request names, and decides whether the guard must see it.
func (s *session) lookInto(x *exchange, h requestHead) {
	r, w := s.rules(), &s.visit.watch
	if r == nil || !h.looked {
		return
	}
	if w.samples(h, s.active) {
		w.sample = append(w.sample, requestShape{h.key, int32(h.size)})
	}
	body, closed := x.frame[x.hdr.HeaderLen:], s.Closed()
	if h.key == protocol.KeyFetch {
		s.lookIntoFetch(x, body, r)
		return
	}
	if h.key == protocol.KeyShareFetch {
		s.lookIntoShareFetch(x, body)
		return
	}
	group, transaction := guard.Names(x.hdr, body)
	if len(transaction) > 0 {
		s.Saw(waves.Transacts, false, transaction)
	}
	if closed != nil && (guard.ChangesTopics(h.key) || closed.Groups[string(group)] != "") {
		x.guarded = true
	}
	if _, known := w.facts[waves.Fact{Kind: waves.Joins, Name: string(group)}]; known || len(group) == 0 {
		return
	}
	// A group that moves is closed on the source, so only a client that the broker lets into it may speak for it.
	fact := waves.Fact{Kind: waves.Joins, Name: string(group)}
	x.amend = func(answer []byte) ([]byte, error) {
		if !guard.Denied(h.key, h.version, answer) {
			s.noteFact(fact)
		}
		return answer, nil
	}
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
	for _, t := range q.Topics {
		if t.Name != "" {
			s.Saw(kind, false, []byte(t.Name))
		} else {
			s.Saw(kind, true, t.ID[:])
		}
	}
	refused := slices.ContainsFunc(q.Topics, func(t protocol.FetchRequestTopic) bool {
		_, c, _ := s.Closed().Topic(t.Name, t.ID)
		return c.Moved
	})
	if w := &s.visit.watch; q.SessionEpoch <= 0 {
		w.rules, x.guarded = r, refused
	} else if refused || w.rules != r {
		x.local = noFetchSession(x.hdr.Version)
	}
}

// lookIntoShareFetch ends a share session only if its topics are not known or one has moved, because its records are then
// delivered again.
func (s *session) lookIntoShareFetch(x *exchange, body []byte) {
	q, w := kmsg.NewPtrShareFetchRequest(), &s.visit.watch
	if protocol.DecodeBody(x.hdr.Version, body, q) != nil || q.ShareSessionEpoch < 0 {
		return
	}
	if q.ShareSessionEpoch == 0 {
		w.shares = map[[16]byte]bool{}
	}
	for _, t := range q.Topics {
		if s.Saw(waves.Reads, true, t.TopicID[:]); w.shares != nil && len(w.shares) < sessionFacts {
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
	}
}
