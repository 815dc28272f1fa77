package proxytest

import (
	"maps"
	"slices"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// These are the acknowledgement types of share groups.
const (
	Gap int8 = iota
	Accept
	Release
	Reject
	Renew
)

// ShareState is the delivery state that a test's simulated broker keeps for one offset of a share group: which member has locked the
// offset, how often it was delivered, and whether it is acknowledged.
type ShareState struct {
	Owner      string // the member that has the lock
	Deliveries int16
	Done       bool
	Type       int8 // the type of the last acknowledgement that released the lock
}

// ShareBroker adds share groups to the simulated [Broker] of the proxy's tests. It keeps one share group's state for partition 0 of each
// topic, by the rules of Kafka's SharePartition. It fails the test if it gets a request that a real broker would reject as invalid.
type ShareBroker struct {
	b        *Broker
	state    map[[16]byte]map[int64]*ShareState
	sessions map[string]*shareSession
	// OnFetch, if set, is called before a ShareFetch acquires records. A test uses it to simulate an event during a long poll.
	OnFetch func()
}

// shareSession is one member's share session (KIP-932) on a test's simulated broker, with the session's epoch and topics.
type shareSession struct {
	epoch  int32
	topics map[[16]byte]bool
}

// NewShareBroker makes b respond to ShareFetch and ShareAcknowledge.
func NewShareBroker(b *Broker) *ShareBroker {
	s := &ShareBroker{b: b, state: map[[16]byte]map[int64]*ShareState{}, sessions: map[string]*shareSession{}}
	others := b.admin
	b.admin = func(req kmsg.Request) kmsg.Response {
		switch q := req.(type) {
		case *kmsg.ShareFetchRequest:
			return s.fetch(q)
		case *kmsg.ShareAcknowledgeRequest:
			return s.acknowledge(q)
		}
		return others(req)
	}
	return s
}

// At returns the state of one offset of the broker's log.
func (s *ShareBroker) At(id [16]byte, offset int64) *ShareState {
	if s.state[id] == nil {
		s.state[id] = map[int64]*ShareState{}
	}
	if s.state[id][offset] == nil {
		s.state[id][offset] = &ShareState{}
	}
	return s.state[id][offset]
}

// Start returns the share group's start offset, in the broker's offsets.
func (s *ShareBroker) Start(id [16]byte) int64 {
	at := s.b.Part(s.b.IDs[id], 0).Start
	for s.At(id, at).Done {
		at++
	}
	return at
}

// Disconnect ends a member's session, and releases its records.
func (s *ShareBroker) Disconnect(member string) {
	delete(s.sessions, member)
	for _, offsets := range s.state {
		for _, o := range offsets {
			if o.Owner == member {
				o.Owner = ""
			}
		}
	}
}

func (s *ShareBroker) session(member string, epoch int32) *shareSession {
	if epoch == 0 {
		s.sessions[member] = &shareSession{topics: map[[16]byte]bool{}}
	}
	session := s.sessions[member]
	if session != nil && epoch >= 0 {
		require.Equal(s.b.t, session.epoch, epoch, "the session's epoch")
		session.epoch++
	}
	return session
}

func (s *ShareBroker) apply(member string, id [16]byte, acks []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch) int16 {
	types := map[*ShareState]int8{}
	last := int64(-1)
	for _, a := range acks {
		n := int64(len(a.AcknowledgeTypes))
		// The ranges must rise without overlapping, and each has one type for all its offsets or one for each.
		ordered := last < a.FirstOffset && a.FirstOffset <= a.LastOffset
		typesFit := n == 1 || n == a.LastOffset-a.FirstOffset+1
		require.True(s.b.t, ordered && typesFit, "%v", acks)
		last = a.LastOffset
		for at := a.FirstOffset; at <= last; at++ {
			if s.At(id, at).Owner != member {
				return kerr.InvalidRecordState.Code
			}
			types[s.At(id, at)] = a.AcknowledgeTypes[(at-a.FirstOffset)%n]
		}
	}
	for o, t := range types {
		if t != Renew {
			o.Owner = ""
			o.Done = t != Release
			o.Type = t
		}
	}
	return 0
}

func (s *ShareBroker) acknowledge(q *kmsg.ShareAcknowledgeRequest) kmsg.Response {
	r := q.ResponseKind().(*kmsg.ShareAcknowledgeResponse)
	if s.session(*q.MemberID, q.ShareSessionEpoch) == nil {
		r.ErrorCode = kerr.ShareSessionNotFound.Code
		return r
	}
	for _, t := range q.Topics {
		r.Topics = append(r.Topics, kmsg.ShareAcknowledgeResponseTopic{
			TopicID: t.TopicID,
			Partitions: []kmsg.ShareAcknowledgeResponseTopicPartition{
				{ErrorCode: s.apply(*q.MemberID, t.TopicID, t.Partitions[0].AcknowledgementBatches)},
			},
		})
	}
	if q.ShareSessionEpoch < 0 {
		s.Disconnect(*q.MemberID)
	}
	return r
}

func (s *ShareBroker) fetch(q *kmsg.ShareFetchRequest) kmsg.Response {
	r := q.ResponseKind().(*kmsg.ShareFetchResponse)
	session := s.session(*q.MemberID, q.ShareSessionEpoch)
	if session == nil {
		r.ErrorCode = kerr.ShareSessionNotFound.Code
		return r
	}
	codes := map[[16]byte]int16{}
	for _, t := range q.Topics {
		var acks []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch
		for _, a := range t.Partitions[0].AcknowledgementBatches {
			acks = append(acks, kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(a))
		}
		codes[t.TopicID] = s.apply(*q.MemberID, t.TopicID, acks)
		session.topics[t.TopicID] = true
	}
	for _, t := range q.ForgottenTopicsData {
		delete(session.topics, t.TopicID)
	}
	if s.OnFetch != nil {
		s.OnFetch()
	}
	for _, id := range slices.SortedFunc(maps.Keys(s.b.IDs), func(a, b [16]byte) int { return slices.Compare(a[:], b[:]) }) {
		if _, named := codes[id]; !named && !session.topics[id] {
			continue
		}
		a := kmsg.ShareFetchResponseTopicPartition{AcknowledgeErrorCode: codes[id]}
		if session.topics[id] {
			s.acquire(q, id, &a)
		}
		r.Topics = append(r.Topics, kmsg.ShareFetchResponseTopic{TopicID: id, Partitions: []kmsg.ShareFetchResponseTopicPartition{a}})
	}
	return r
}

// acquire locks the first available offsets for a member, including offsets whose records the log cleaner has removed. Unless the
// request has the mode record_limit, it locks the last batch to its end.
func (s *ShareBroker) acquire(q *kmsg.ShareFetchRequest, id [16]byte, a *kmsg.ShareFetchResponseTopicPartition) {
	member := *q.MemberID
	most := q.MaxRecords
	wholeBatches := q.ShareAcquireMode == 0 && most > 0
	part := s.b.Part(s.b.IDs[id], 0)
	at := part.Start
	for _, b := range part.Batches {
		for ; at < b.NextOffset() && (most > 0 || wholeBatches); at++ {
			o := s.At(id, at)
			if o.Done || o.Owner != "" {
				continue
			}
			o.Owner = member
			o.Deliveries++
			if at >= b.BaseOffset() {
				most--
			}
			n := len(a.AcquiredRecords) - 1
			if n >= 0 && a.AcquiredRecords[n].LastOffset == at-1 && a.AcquiredRecords[n].DeliveryCount == o.Deliveries {
				// The offset directly follows the last range, and has the same delivery count.
				a.AcquiredRecords[n].LastOffset = at
			} else {
				a.AcquiredRecords = append(a.AcquiredRecords, kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{
					FirstOffset:   at,
					LastOffset:    at,
					DeliveryCount: o.Deliveries,
				})
			}
		}
		if len(a.AcquiredRecords) > 0 {
			a.Records = append(a.Records, b...)
		}
		if most <= 0 {
			return
		}
	}
}
