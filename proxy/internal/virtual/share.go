package virtual

import (
	"errors"
	"maps"
	"math"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The broker keeps a share group's start, locks and delivery counts (KIP-932), in physical offsets. The proxy shows each
// delivery at its virtual offsets, maps the member's acknowledgements back, and acknowledges hidden records itself (M12).
//
// So a member has two share sessions, one with the proxy and one with the broker. Both end with the connection, as they
// do on a plain cluster. The broker's has more requests, and lacks the partitions that can't be served for now.

// shareMember names a share session.
type shareMember struct{ group, member string }

// shareKey names a partition by the brokers' topic id.
type shareKey struct {
	id        [16]byte
	partition int32
}

// sharePart is a partition of a share session.
type sharePart struct {
	shareKey
	shown    [16]byte // the topic id that the client uses
	topic    string   // empty unless it is a mirror topic
	maxBytes int32    // as version 0 has it
	wanted   bool     // the client's session has it
	fetched  bool     // the broker's session has it
	held     held
	parked   []parked
	surplus  *surplus  // nil unless an answer had no room for some records
	withheld *withheld // nil unless a gate has kept records from the member
}

func (p *sharePart) key() partkey.Key { return partkey.Of(p.topic, p.partition) }

type shareSession struct {
	parts map[shareKey]*sharePart
	own   int64 // how many requests the proxy has added
}

// brokerEpoch returns the epoch of the broker's session that stands for the client's. After the highest epoch comes 1.
func (s *shareSession) brokerEpoch(client int32) int32 {
	if client <= sessionEpochInitial {
		return client
	}
	return int32((int64(client)-1+s.own)%math.MaxInt32) + 1
}

// plain reports whether the session's requests can pass as they are.
func (s *shareSession) plain() bool {
	for _, p := range s.parts {
		if p.topic != "" {
			return false
		}
	}
	return s.own == 0
}

// tidy forgets the partitions that nothing refers to any more.
func (s *shareSession) tidy() {
	maps.DeleteFunc(s.parts, func(_ shareKey, p *sharePart) bool { return !p.wanted && !p.fetched && len(p.held)+len(p.parked) == 0 })
}

// shareCall is a ShareFetch or a ShareAcknowledge.
type shareCall struct {
	h       *Handlers
	x       Exchange
	request kmsg.Request
	group   *string
	member  *string
	epoch   int32
	s       *shareSession // nil if the connection has none for this member
	acks    map[*sharePart]*shareAcks
}

// shareAcks is what a client says about one partition.
type shareAcks struct {
	given, physical []acknowledgement
	code            int16 // the proxy's or the broker's
}

func (h *Handlers) newShareCall(x Exchange, req kmsg.Request, group, member *string, epoch int32) *shareCall {
	c := &shareCall{h: h, x: x, request: req, group: group, member: member, epoch: epoch, acks: map[*sharePart]*shareAcks{}}
	c.s = x.State().shares[c.who()]
	if epoch == sessionEpochFinal {
		c.end()
	}
	return c
}

func (c *shareCall) who() (m shareMember) {
	if c.group != nil && c.member != nil {
		m = shareMember{*c.group, *c.member}
	}
	return m
}

func (c *shareCall) end() { delete(c.x.State().shares, c.who()) }

// begin starts a session. The member keeps what it holds, because the broker leaves it its locks.
func (c *shareCall) begin() {
	st := c.x.State()
	if c.s == nil {
		if st.shares == nil || len(st.shares) >= maxSessionsPerConn {
			st.shares = map[shareMember]*shareSession{} // the earlier members must begin anew
		}
		c.s = &shareSession{parts: map[shareKey]*sharePart{}}
		st.shares[c.who()] = c.s
	}
	c.s.own = 0
	for k, p := range c.s.parts {
		p.wanted = false
		p.fetched = false
		if c.outdated(p) {
			delete(c.s.parts, k)
		}
	}
	c.s.tidy()
}

// outdated reports whether a partition's topic has become a mirror topic, has ceased to be one, or has got another id.
func (c *shareCall) outdated(p *sharePart) bool {
	// Both names are empty for an ordinary topic. The session would translate offsets wrongly if it went on after a change.
	topic, _ := c.h.mirrorTopic("", p.shown)
	if topic != p.topic {
		return true // The topic has become a mirror topic, or has ceased to be one.
	}
	// Clients may know a mirror topic by the source's id (shown). Own gives the brokers' id for it, which is no longer the session's.
	return topic != "" && (topicIDs{c.h}).Own(p.shown) != p.id
}

// valid reports whether the session may go on.
func (c *shareCall) valid() bool {
	if c.s == nil || len(c.s.parts) > maxPartitionsPerSess {
		return false
	}
	for _, p := range c.s.parts {
		if c.outdated(p) {
			return false
		}
	}
	return true
}

// part returns a partition of the session, which it adds if it is new.
func (c *shareCall) part(id [16]byte, partition int32) *sharePart {
	k := shareKey{topicIDs{c.h}.Own(id), partition}
	p := c.s.parts[k]
	if p == nil {
		p = &sharePart{shareKey: k}
		p.topic, _ = c.h.mirrorTopic("", id)
		c.s.parts[k] = p
	}
	p.shown = id
	return p
}

// acknowledge takes in what the client says about a partition.
func (c *shareCall) acknowledge(p *sharePart, given []acknowledgement) {
	if before := c.acks[p]; before != nil { // the request names the partition twice
		before.physical = nil
		before.code = kerr.InvalidRequest.Code
		return
	}
	a := &shareAcks{given: given, physical: given}
	c.acks[p] = a
	if p.topic != "" {
		a.physical, a.code = p.held.physical(given)
	}
}

// settle forgets the records that the client is done with. It sends an acknowledgement again after a retriable error.
func (c *shareCall) settle() {
	for p, a := range c.acks {
		if p.topic != "" && len(a.physical) > 0 && !kerr.IsRetriable(kerr.ErrorForCode(a.code)) {
			p.held.settle(a.given)
		}
	}
}

// ownAcknowledge returns an empty ShareAcknowledge of the member.
func (c *shareCall) ownAcknowledge(epoch int32) *kmsg.ShareAcknowledgeRequest {
	q := kmsg.NewPtrShareAcknowledgeRequest()
	q.Version = c.request.GetVersion()
	q.GroupID = c.group
	q.MemberID = c.member
	q.ShareSessionEpoch = epoch
	if lo, hi, ok := c.x.UpstreamVersion(protocol.KeyShareAcknowledge); ok {
		q.Version = max(lo, min(hi, q.Version))
	}
	return q
}

// restart makes the client begin another session, in which it names its topics again. It ends the broker's first, which
// releases the member's records at once.
func (c *shareCall) restart() {
	c.end()
	ask(c.x, c.ownAcknowledge(sessionEpochFinal), func(ended *kmsg.ShareAcknowledgeResponse) {
		code := ended.ErrorCode // the member may lack the right to the group
		if code == 0 {
			code = kerr.ShareSessionNotFound.Code
		}
		switch r := c.request.ResponseKind().(type) {
		case *kmsg.ShareFetchResponse:
			r.ErrorCode = code
			replyKmsg(c.x, r)
		case *kmsg.ShareAcknowledgeResponse:
			r.ErrorCode = code
			replyKmsg(c.x, r)
		}
	})
}

// shareLog returns the snapshot by which a partition's records are judged, or nil if the ledger is not known for sure. A
// detach doesn't shut share groups out as it does others, because no member chooses an offset.
func (h *Handlers) shareLog(p *sharePart) *ledger.Partition { return h.snapshot(p.key(), p.shown) }

// inTopic returns the entry of a list of topics that has an id, which it adds if there is none.
func inTopic[T any](topics *[]T, places map[[16]byte]int, id [16]byte, empty T) *T {
	i, ok := places[id]
	if !ok {
		i = len(*topics)
		*topics = append(*topics, empty)
		places[id] = i
	}
	return &(*topics)[i]
}

// askShare sends a share request, and puts the proxy's addresses and leader epochs into the answer. The answer's records
// stay valid until the exchange ends.
func askShare[R kmsg.Response](c *shareCall, req kmsg.Request, cb func(R)) {
	c.x.Ask(req, func(body []byte, err error) {
		if to := addresses(c.x); err == nil && to != nil {
			body, err = protocol.RewriteAddresses(req.Key(), req.GetVersion(), body, to)
		}
		if err == nil {
			err = protocol.AdjustLeaderEpochs(req.Key(), req.GetVersion(), body, c.h.shownEpoch)
		}
		resp := req.ResponseKind()
		if err == nil {
			err = resp.ReadFrom(body)
		}
		if err == nil {
			cb(resp.(R))
		} else if !errors.Is(err, ErrExchangeOver) {
			c.x.Close(FaultProtocolError, err)
		}
	})
}
