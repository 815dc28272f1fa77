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

// The broker tracks a share group's start offset, locks and delivery counts (KIP-932) by the broker's offsets, which differ from those that
// clients see. The proxy translates the offsets of each delivery, translates the member's acknowledgements back, and acknowledges hidden
// records itself (M12).
//
// For each member, there are two share sessions: one between the member and the proxy, and one between the proxy and the broker. Both end
// with the connection, as on a plain cluster. The second session also carries the proxy's own acknowledgements, and omits the partitions
// that can't be served for now.

// shareMember identifies a member of a share group by group id and member id. It is the key of a connection's share sessions.
type shareMember struct{ group, member string }

// shareKey identifies a partition within a share session, by the brokers' topic id and the partition number.
type shareKey struct {
	id        [16]byte
	partition int32
}

// sharePart is the proxy's state for one partition of a share session. It tracks whether the partition is being fetched, and which of its
// records the member has locked.
type sharePart struct {
	shareKey
	clientTopicID [16]byte // the topic id that the client uses
	topic         string   // the topic's name if it is a mirror topic, otherwise empty
	maxBytes      int32    // PartitionMaxBytes, which only version 0 has
	wanted        bool     // the partition is in the client's session
	fetched       bool     // the partition is in the broker's session
	pastMirrored  bool     // the last batch that the broker has locked for the member was written by a client, and not by the mirror
	unacked       unackedOffsets
	parked        []parkedRange
	surplus       *surplusRecords  // nil unless some records didn't fit into a response
	withheld      *withheldRecords // nil unless the zero-loss hold has withheld records from the member
}

func (p *sharePart) key() partkey.Key { return partkey.Of(p.topic, p.partition) }

// shareSession is the proxy's state for one member's share session (KIP-932) on one connection. The client has a session with the proxy,
// and the proxy has a matching session with the broker. shareSession keeps the two in step.
type shareSession struct {
	parts         map[shareKey]*sharePart
	extraRequests int64 // the number of requests that the proxy has added to the broker's session
}

// brokerEpoch translates the client's session epoch to the epoch of the broker's session. After the highest epoch comes 1.
func (s *shareSession) brokerEpoch(client int32) int32 {
	if client <= sessionEpochInitial {
		return client
	}
	return int32((int64(client)-1+s.extraRequests)%math.MaxInt32) + 1
}

// canForward reports whether the session's requests can be forwarded to the broker unchanged.
func (s *shareSession) canForward() bool {
	for _, p := range s.parts {
		if p.topic != "" {
			return false
		}
	}
	return s.extraRequests == 0
}

// dropUnusedParts removes the partitions that are in neither the client's nor the broker's session, and have no locked records.
func (s *shareSession) dropUnusedParts() {
	maps.DeleteFunc(s.parts, func(_ shareKey, p *sharePart) bool {
		return !p.wanted && !p.fetched && len(p.unacked)+len(p.parked) == 0
	})
}

// shareCall holds the state that a client's ShareFetch and ShareAcknowledge requests have in common while the proxy serves them: the
// member, its share session, and the acknowledgements to translate.
type shareCall struct {
	h       *Handlers
	x       Exchange
	request kmsg.Request
	group   *string
	member  *string
	epoch   int32
	s       *shareSession // nil if the connection has no session for this member
	acks    map[*sharePart]*shareAcks
}

// shareAcks holds a share group member's acknowledgements for one partition in one request, both as the client sent them and translated to
// the broker's offsets.
type shareAcks struct {
	given, physical []acknowledgement
	code            int16 // the error from the proxy or from the broker
}

func (h *Handlers) newShareCall(x Exchange, req kmsg.Request, group, member *string, epoch int32) *shareCall {
	c := &shareCall{h: h, x: x, request: req, group: group, member: member, epoch: epoch, acks: map[*sharePart]*shareAcks{}}
	c.s = x.State().shares[c.memberKey()]
	if epoch == sessionEpochFinal {
		c.end()
	}
	return c
}

func (c *shareCall) memberKey() (m shareMember) {
	if c.group != nil && c.member != nil {
		m = shareMember{*c.group, *c.member}
	}
	return m
}

func (c *shareCall) end() { delete(c.x.State().shares, c.memberKey()) }

// begin opens a share session. If the member had an earlier session on this connection, begin keeps that session's unacknowledged offsets,
// because the broker keeps their locks too.
func (c *shareCall) begin() {
	st := c.x.State()
	if c.s == nil {
		if st.shares == nil || len(st.shares) >= maxSessionsPerConn {
			// If the connection has too many sessions, all are dropped, and their members must open new ones.
			st.shares = map[shareMember]*shareSession{}
		}
		c.s = &shareSession{parts: map[shareKey]*sharePart{}}
		st.shares[c.memberKey()] = c.s
	}
	c.s.extraRequests = 0
	for k, p := range c.s.parts {
		p.wanted = false
		p.fetched = false
		if c.outdated(p) {
			delete(c.s.parts, k)
		}
	}
	c.s.dropUnusedParts()
}

// outdated reports whether a partition's topic has become a mirror topic, has ceased to be one, or has got another id.
func (c *shareCall) outdated(p *sharePart) bool {
	// topic is the topic's name if it is mirrored now, and p.topic if it was mirrored when the partition joined the share session.
	// Otherwise they are empty. If they differ, the session would translate offsets wrongly.
	topic, _ := c.h.mirrorTopic("", p.clientTopicID)
	if topic != p.topic {
		return true // The topic has become a mirror topic, or has ceased to be one.
	}
	// The proxy translates the client's topic id to the brokers' id. The partition is outdated if that translation has changed since the
	// partition joined the session.
	return topic != "" && (topicIDs{c.h}).Own(p.clientTopicID) != p.id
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

// part returns a partition of the session, and adds the partition if it is new.
func (c *shareCall) part(id [16]byte, partition int32) *sharePart {
	k := shareKey{topicIDs{c.h}.Own(id), partition}
	p := c.s.parts[k]
	if p == nil {
		p = &sharePart{shareKey: k}
		p.topic, _ = c.h.mirrorTopic("", id)
		c.s.parts[k] = p
	}
	p.clientTopicID = id
	return p
}

// acknowledge stores the client's acknowledgements for a partition, and translates them to the broker's offsets.
func (c *shareCall) acknowledge(p *sharePart, given []acknowledgement) {
	if before := c.acks[p]; before != nil { // the request names the partition twice
		before.physical = nil
		before.code = kerr.InvalidRequest.Code
		return
	}
	a := &shareAcks{given: given, physical: given}
	c.acks[p] = a
	if p.topic != "" {
		a.physical, a.code = p.unacked.translateAcks(given)
	}
}

// forgetAcknowledged removes the acknowledged records from the member's unacknowledged offsets. After a retriable error it keeps the
// records, because the client sends the acknowledgement again.
func (c *shareCall) forgetAcknowledged() {
	for p, a := range c.acks {
		if p.topic != "" && len(a.physical) > 0 && !kerr.IsRetriable(kerr.ErrorForCode(a.code)) {
			p.unacked.removeAcked(a.given)
		}
	}
}

// newAcknowledge returns an empty ShareAcknowledge request for the proxy to send on the member's behalf.
func (c *shareCall) newAcknowledge(epoch int32) *kmsg.ShareAcknowledgeRequest {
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

// restart makes the client open a new session, in which the client lists its topics again. restart first closes the broker's session, which
// releases the member's records at once.
func (c *shareCall) restart() {
	c.end()
	sendRequest(c.x, c.newAcknowledge(sessionEpochFinal), func(ended *kmsg.ShareAcknowledgeResponse) {
		// If the broker returns an error, such as a failed authorisation for the group, the client gets that error instead of
		// SHARE_SESSION_NOT_FOUND.
		code := ended.ErrorCode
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

// shareSnapshot returns the ledger state that decides which of a partition's records are visible, or nil if that state is not known for
// sure.
//
// Unlike [Handlers.partition], it also returns the state of a detached topic. A detach changes the offsets, so an ordinary consumer could
// fetch at a wrong one. Share group members can't, because the broker chooses their offsets.
func (h *Handlers) shareSnapshot(p *sharePart) *ledger.Partition {
	return h.snapshot(p.key(), p.clientTopicID)
}

// topicEntry returns the entry for the given topic id in topics. If there is no such entry, it first appends the parameter empty as a new
// entry. places maps topic ids to indexes in topics.
func topicEntry[T any](topics *[]T, places map[[16]byte]int, id [16]byte, empty T) *T {
	i, ok := places[id]
	if !ok {
		i = len(*topics)
		*topics = append(*topics, empty)
		places[id] = i
	}
	return &(*topics)[i]
}

// sendShareRequest sends a share request to the broker, and rewrites the addresses and leader epochs in the response to those that clients
// see. The response's records stay valid until the exchange ends.
func sendShareRequest[R kmsg.Response](c *shareCall, req kmsg.Request, cb func(R)) {
	c.x.Send(req, func(body []byte, err error) {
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
