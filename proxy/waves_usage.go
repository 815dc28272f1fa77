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

// A front with rules (SetRules) stores which topics and groups each client uses. The topics of every Produce are known, because package
// guard reads them anyway. Of the other requests, only a sample is buffered and read. A sample is enough because a client repeats its
// requests, and a request for another topic or group usually has another size.

// usageState lists the topics, groups and transactional ids that the client of one connection has used. It also holds the state of the
// sampling of requests that finds them. Lockstep uses the list to decide what must move together in a wave, and which writes a switch must
// wait for.
type usageState struct {
	rules   *waves.Rules // the rules that applied when the client last sent a full Fetch, which lists all its topics
	facts   map[waves.Fact]struct{}
	renewed time.Time
	missed  bool // a Produce that passed while the front had no rules may still be open, and its topics may be missing from facts
	// unconfirmed has the topics of writes that the broker has not authorised yet. They don't count as used by any wave, but a switch must
	// wait for these writes.
	unconfirmed map[waves.Fact]struct{}
	// shares has the topics of the share session. It is nil until the client has opened a share session, and so has listed all its topics.
	shares map[[16]byte]bool

	written guard.TopicNameCache

	period time.Time // when the current sampling period began
	sample []requestShape
}

// requestShape is the API key and the size of a request that was sampled. A later request with the same key and size is assumed to use the
// same topics and groups, and is not sampled again in that period.
type requestShape struct {
	key  int16
	size int32
}

const (
	samplePeriod = 10 * time.Second
	sampleSize   = 16 // the most requests of one API that are sampled in a period
	// sessionFacts limits how many uses of topics and groups a session remembers. Further uses are stored in [Proxy.Uses] each time that
	// they occur.
	sessionFacts = 1024
)

var _ guard.UsageTracker = (*session)(nil)

// rules returns the rules of the session's front (SetRules), or nil if there are none.
func (s *session) rules() *waves.Rules {
	if f := s.front; f != nil {
		return f.rules.Load()
	}
	return nil
}

// ClosedRules returns the rules that say which topics and groups are refused on the source, because they are moving or have moved. It
// returns nil unless the session is connected to the source.
func (s *session) ClosedRules() *waves.Rules {
	if s.route.side != epoch.SideSource {
		return nil
	}
	return s.rules()
}

// ClosedRules implements [guard.Exchange].
func (x *exchange) ClosedRules() *waves.Rules { return x.s.ClosedRules() }

// configureGuard prepares the scanner p for reading a Produce. The scanner reports the request's topics to the session, and refuses topics
// that are leaving or have left the source.
func (s *session) configureGuard(p *guard.ProduceScanner) {
	p.Writer = s
	p.Usage = nil
	p.Closed = nil
	if s.rules() != nil {
		p.Closed = s.ClosedRules()
		p.Usage = s
	} else {
		s.frontState.usage.missed = true
	}
}

// Tracked implements [guard.UsageTracker].
func (s *session) Tracked(kind waves.Kind, byID bool, name []byte) bool {
	if _, known := s.frontState.usage.facts[waves.Fact{Kind: kind, ByID: byID, Name: string(name)}]; known {
		return true
	}
	return s.writesToCopy(waves.Fact{Kind: kind, ByID: byID, Name: string(name)})
}

// recordIfAllowed returns a function to apply to the response. That function stores the request's uses of topics and groups (facts), but
// only those that the broker has authorised. Otherwise anybody could delay a switch, or get a group refused on the source, just by naming
// it in a request. recordIfAllowed returns nil if none of the uses is new.
func (s *session) recordIfAllowed(key, version int16, facts []waves.Fact) moved.Edit {
	facts = slices.DeleteFunc(facts, func(f waves.Fact) bool {
		_, known := s.frontState.usage.facts[f]
		return known
	})
	if len(facts) == 0 {
		return nil
	}
	return func(response []byte) ([]byte, error) {
		for _, f := range guard.AuthorisedFacts(key, version, response, facts) {
			s.recordFact(f)
		}
		return response, nil
	}
}

// recordWrites is like recordIfAllowed, for a Produce. The topics of a Produce with acks=0 are stored at once, because no response will
// come, and the producer must not be overlooked.
func (s *session) recordWrites(p *guard.ProduceScanner, version int16, hasResponse bool) moved.Edit {
	w := &s.frontState.usage
	if hasResponse {
		for _, f := range p.NewFacts {
			if w.unconfirmed == nil {
				w.unconfirmed = map[waves.Fact]struct{}{}
			}
			if len(w.unconfirmed) < sessionFacts {
				w.unconfirmed[f] = struct{}{}
			}
		}
		return s.recordIfAllowed(protocol.KeyProduce, version, p.NewFacts)
	}
	for _, f := range p.NewFacts {
		s.recordFact(f)
	}
	return nil
}

func (s *session) recordFact(f waves.Fact) {
	w := &s.frontState.usage
	if w.facts == nil {
		w.facts = map[waves.Fact]struct{}{}
		w.renewed = s.lastActive
	}
	if len(w.facts) < sessionFacts {
		w.facts[f] = struct{}{}
	}
	s.p.uses.Note(*s.frontState.client, f, s.lastActive)
}

// renewFacts refreshes the time of all the client's uses in [Proxy.Uses] while the client is active. This is needed because a consumer's
// incremental Fetch never names an idle topic again.
func (s *session) renewFacts() {
	if w := &s.frontState.usage; s.lastActive.Sub(w.renewed) >= waves.Renewal && s.rules() != nil {
		w.renewed = s.lastActive
		for f := range w.facts {
			s.p.uses.Note(*s.frontState.client, f, s.lastActive)
		}
	}
}

// needsUsage reports whether a request must be buffered for readUsage.
func (s *session) needsUsage(h requestHead) bool {
	r := s.rules()
	w := &s.frontState.usage
	if r == nil {
		return false
	}
	if h.key == protocol.KeyProduce { // The Produce may have to wait until it is known on which cluster its topic is in use.
		return r.Homes != nil && s.route.side == epoch.SideDestination
	}
	closed := s.route.side == epoch.SideSource && len(r.Topics)+len(r.Groups) > 0
	switch {
	case h.key == protocol.KeyFetch && w.rules != r:
		// The front's rules have changed since the client's last full Fetch. So the fetch session may hold topics that the front has not
		// checked.
		return true
	case h.key == protocol.KeyShareFetch:
		// The front must know all topics of a share session, so it reads each of the session's requests.
		return true
	case r.Homes != nil && guard.NeedsHomes(h.key, s.route.side):
		// The request may be about a topic or a group that is in use on the other cluster.
		return true
	case h.key != protocol.KeyFetch && h.key != protocol.KeyInitProducerID && !guard.IsMemberAPI(h.key):
		// Such a request matters only if it may change a topic that is leaving or has left the source.
		return closed && guard.ChangesTopics(h.key)
	}
	// While no topic or group is refused on the source, a sample of the requests is enough to learn what the client uses.
	return closed || w.wantsSample(h, s.lastActive)
}

func (w *usageState) wantsSample(h requestHead, now time.Time) bool {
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

// readUsage reads which topics and groups a buffered request uses, and decides whether the guard must check the request.
func (s *session) readUsage(x *exchange, h requestHead) {
	r := s.rules()
	w := &s.frontState.usage
	if r == nil || !h.forUsage {
		return
	}
	if h.key == protocol.KeyProduce {
		x.guarded = s.req.produce.NeedsHome
		return
	}
	if w.wantsSample(h, s.lastActive) {
		w.sample = append(w.sample, requestShape{h.key, int32(h.size)})
	}
	body := x.frame[x.hdr.HeaderLen:]
	closed := s.ClosedRules()
	if h.key == protocol.KeyFetch {
		s.readFetchUsage(x, body, r)
		return
	}
	if h.key == protocol.KeyShareFetch {
		s.readShareFetchUsage(x, body)
		return
	}
	if h.key == protocol.KeyListOffsets {
		x.guarded = true
		x.responseEdit = s.refuseOffsetsInFence(h.version)
		return
	}
	group, transaction := guard.GroupAndTxnID(x.hdr, body)
	// closed has the topics and groups that other mirrors or waves have moved off the source, or are moving. It is nil on the destination.
	// Package guard must refuse a change to them, or to anything else that is in use on the other cluster. The broker would accept the
	// change, and the change would be lost.
	mayTouchClosed := closed != nil && (guard.ChangesTopics(h.key) || closed.Groups[string(group)] != "")
	if mayTouchClosed || s.needsHomes(h.key, string(group)) {
		x.guarded = true
	}
	facts := []waves.Fact{{Kind: waves.Transacts, Name: string(transaction)}, {Kind: waves.Joins, Name: string(group)}}
	x.responseEdit = s.recordIfAllowed(h.key, h.version, slices.DeleteFunc(facts, func(f waves.Fact) bool { return f.Name == "" }))
}

// readFetchUsage reads which topics a Fetch uses. If the fetch session may contain topics that were not checked against the rules r,
// readFetchUsage ends that session. The client then sends a full Fetch, which lists all its topics.
func (s *session) readFetchUsage(x *exchange, body []byte, r *waves.Rules) {
	var q protocol.FetchRequest
	if q.Decode(x.hdr.Version, body) != nil {
		return // the broker will refuse the request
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
		_, c, _ := s.ClosedRules().Topic(t.Name, t.ID)
		return c.Moved
	})
	w := &s.frontState.usage
	if q.SessionEpoch <= 0 {
		w.rules = r
		x.guarded = refused
	} else if refused || w.rules != r {
		x.localResponse = noFetchSession(x.hdr.Version)
		return
	}
	x.responseEdit = s.recordIfAllowed(x.hdr.Key, x.hdr.Version, facts)
}

// readShareFetchUsage reads which topics a ShareFetch uses. It ends the share session only if the session's topics are unknown or one of
// them has moved, because ending it makes the broker deliver its records again.
func (s *session) readShareFetchUsage(x *exchange, body []byte) {
	q := kmsg.NewPtrShareFetchRequest()
	w := &s.frontState.usage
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
		_, c, _ := s.ClosedRules().Topic("", id)
		refused = refused || c.Moved
	}
	if q.ShareSessionEpoch == 0 {
		x.guarded = x.guarded || refused
	} else if refused || w.shares == nil {
		x.localResponse = (&kmsg.ShareFetchResponse{Version: q.Version, ErrorCode: kerr.ShareSessionNotFound.Code}).AppendTo(nil)
		return
	}
	x.responseEdit = s.recordIfAllowed(x.hdr.Key, x.hdr.Version, facts)
}
