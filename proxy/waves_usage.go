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

// If a source's clients can be switched in parts, each front has rules about the topics and groups that have moved (SetRules). Such a front
// also stores which topics and groups each client uses.
//
// The topics of every Produce are known, because package guard reads them anyway. Of the other requests, the front reads only a sample: one
// request of each API and size in each period. That is enough because a client repeats its requests, and a request for another topic or
// group usually has another size.

// usageState lists the topics, groups and transactional ids that the client of one connection has used. Lockstep uses the list to decide
// what must move together in a wave, and which writes a switch must wait for. The list is built from a sample of the requests, so
// usageState also remembers which requests were sampled lately.
type usageState struct {
	// rules is the set of refused topics and groups (SetRules) against which the client's fetch session was last checked. Only a full Fetch
	// allows that check, because only it lists all the topics.
	rules   *waves.Rules
	facts   map[waves.Fact]struct{}
	renewed time.Time
	// missed is set if a Produce passed while the front was not tracking topics, and the broker may not have handled it yet. Its topics may
	// be missing from the field facts.
	missed bool
	// unconfirmed has the topics of writes that the broker has not authorised yet. They don't count as used by any wave, but a switch must
	// wait for these writes.
	unconfirmed map[waves.Fact]struct{}
	// shares has the topics of the share session. It is nil until the client has opened a share session, and so has listed all its topics.
	shares map[[16]byte]bool

	written guard.TopicNameCache

	period time.Time // when the current sampling period began
	sample []requestShape
}

// requestShape is the API key and the size of a request that the front has read, to learn which topics and groups the client uses. A later
// request with the same key and size is assumed to use the same topics and groups. So the front reads only one such request in each
// samplePeriod.
type requestShape struct {
	key  int16
	size int32
}

const (
	samplePeriod = 10 * time.Second
	sampleSize   = 16 // the most requests of one API that are sampled in a period
	// sessionFacts limits how many topics and groups a session remembers as used by its client. A remembered one need not be stored in
	// [Proxy.Uses] again at each request. Beyond the limit, the session stores a topic or group every time that it sees it.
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

// configureGuard prepares the scanner p for reading a Produce. The scanner reports the request's topics to the session. On the source, it
// also refuses topics that have been switched to the destination, or are being switched.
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

// recordIfAllowed returns a function to apply to the response. That function stores the topics and groups that the request uses (facts),
// but only if the broker has authorised the use. recordIfAllowed returns nil if all of them are stored already.
//
// The stored uses determine what a switch waits for, and which groups move with a wave. Without the authorisation, anybody could delay a
// switch, or get a group refused on the source, just by naming it in a request.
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

// recordWrites stores the topics of a Produce in [Proxy.Uses]. It normally returns a function to apply to the response, which stores only
// the topics that the broker has authorised. With acks=0, recordWrites stores the topics at once, because no response will come, and the
// producer must not be overlooked.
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

// renewFacts stores in [Proxy.Uses] that an active client is still using all the topics and groups that it has used on this connection. The
// requests alone don't show that, because a consumer's incremental Fetch never names an idle topic again.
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
		// The front's rules about refused topics and groups (SetRules) have changed since the client's last full Fetch. So the fetch
		// session may contain a topic that is now refused.
		return true
	case h.key == protocol.KeyShareFetch:
		// The front must know all topics of a share session, so it reads each of the session's requests.
		return true
	case r.Homes != nil && guard.NeedsHomes(h.key, s.route.side):
		// The request may be about a topic or a group that is in use on the other cluster.
		return true
	case h.key != protocol.KeyFetch && h.key != protocol.KeyInitProducerID && !guard.IsMemberAPI(h.key):
		// The request is not a Fetch, an InitProducerId or a group member's request. So it matters only if it may change a topic that has
		// been switched to the destination, or is being switched.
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
	// Package guard must check the request if it may change a topic or group that is in use on the other cluster. Otherwise the broker
	// would accept the change, and the change would be lost. On the source, the variable closed lists the topics and groups that other
	// mirrors or waves have moved to the destination, or are moving. On the destination, it is nil, and only needsHomes applies.
	mayTouchClosed := closed != nil && (guard.ChangesTopics(h.key) || closed.Groups[string(group)] != "")
	if mayTouchClosed || s.needsHomes(h.key, string(group)) {
		x.guarded = true
	}
	facts := []waves.Fact{{Kind: waves.Transacts, Name: string(transaction)}, {Kind: waves.Joins, Name: string(group)}}
	x.responseEdit = s.recordIfAllowed(h.key, h.version, slices.DeleteFunc(facts, func(f waves.Fact) bool { return f.Name == "" }))
}

// readFetchUsage stores which topics a Fetch uses, and checks them against r, which lists the topics that have moved to the destination. An
// incremental Fetch doesn't list all its topics. So if the fetch session may contain unchecked topics, or a topic has moved, readFetchUsage
// ends the fetch session. The client then sends a full Fetch, which can be checked.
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

// readShareFetchUsage stores which topics a ShareFetch uses, and checks whether one of them has moved to the destination. If so, or if the
// topics of the share session are unknown, it ends the share session, so that the client lists all its topics again. It ends the session in
// no other case, because the broker then delivers the session's unacknowledged records again.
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
