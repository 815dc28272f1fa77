package proxytest

import (
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// debugReplica is the replica id for which a follower answers ListOffsets.
const debugReplica = -2

// Partition is one partition on the simulated broker.
type Partition struct {
	Batches     []protocol.Batch
	Start       int64
	HW          int64 // -1: the log end
	LSO         int64 // -1: the high watermark
	Epoch       int32
	aborted     []Txn       // transactions that were aborted
	chain       epoch.Chain // of leader epochs, kept by put, truncate and endFor
	Preferred   int32
	EmptyBelow  int64 // a Fetch below it needs remote storage, and gets no records
	RemoteTakes int32 // unless it waits so many ms; 0: no wait is enough
	Follower    bool  // broker 2 leads it
}

// Txn is a transaction: its first record's offset, and that of its marker.
type Txn struct{ pid, first, marker int64 }

// Lead makes e the leader epoch: it begins at the log end, as in a broker.
func (p *Partition) Lead(e int32) {
	p.Epoch = e
	p.chain = p.chain.Assign(e, p.End())
}

// Truncate drops the last n batches, as a follower of a leader without them; no
// transaction is left open.
func (p *Partition) Truncate(n int) {
	p.Batches = p.Batches[:max(0, len(p.Batches)-n)]
	for i := len(p.Batches); i > 0 && p.Batches[i-1].IsTransactional() && !p.Batches[i-1].IsControl(); i-- {
		p.Batches = p.Batches[:i-1]
	}
	p.chain = p.chain.Truncate(p.End())
	for n := len(p.aborted); n > 0 && p.aborted[n-1].marker >= p.End(); n-- {
		p.aborted = p.aborted[:n-1]
	}
}

// endFor is a broker's answer to OffsetForLeaderEpoch.
func (p *Partition) endFor(e int32) (int32, int64) {
	if p.chain.Newest() < p.Epoch {
		p.Lead(p.Epoch)
	}
	return p.chain.AdvanceStart(p.Start).EndOffsetFor(e, p.End())
}

// End returns the log end offset.
func (p *Partition) End() int64 {
	if n := len(p.Batches); n > 0 {
		return p.Batches[n-1].NextOffset()
	}
	return p.Start
}

func (p *Partition) high() int64 {
	if p.HW >= 0 {
		return p.HW
	}
	return p.End()
}

func (p *Partition) stable() int64 {
	if p.LSO >= 0 {
		return p.LSO
	}
	return p.high()
}

// Put appends a batch, stamped or not, as Produce would.
func (p *Partition) Put(b protocol.Batch) (base int64) {
	base = p.End()
	if p.chain.Newest() < p.Epoch {
		p.Lead(p.Epoch)
	}
	b.SetBase(base, p.Epoch)
	p.Batches = append(p.Batches, b)
	return base
}

// Broker is the broker.
type Broker struct {
	t        require.TestingT
	parts    map[partkey.Key]*Partition
	IDs      map[[16]byte]string
	Deny     map[string]map[int16]int16       // topic → api key → error
	Asked    []kmsg.Request                   // all but the forwarded
	Reads    int                              // partitions fetched
	Base     func(b protocol.Batch) int64     // of a batch that the broker has already, as it says; -1: it hasn't
	admin    func(kmsg.Request) kmsg.Response // the APIs of administrators
	OnFetch  func()                           // before a main Fetch (v13+, or by a client) is answered
	Throttle func() int32                     // above 0: a Fetch is throttled for so many ms
	ByRack   bool                             // the replica selector refers only clients that name a rack
	// LeaveOut makes an answer of Fetch say nothing of a partition.
	LeaveOut func(q *kmsg.FetchRequest, topic string, p int32) bool
}

func newSim(t require.TestingT) *Broker {
	return &Broker{t: t, parts: map[partkey.Key]*Partition{}, IDs: map[[16]byte]string{}, Deny: map[string]map[int16]int16{}}
}

// Part returns a partition, and creates it if needed.
func (s *Broker) Part(topic string, p int32) *Partition {
	k := partkey.Of(topic, p)
	if s.parts[k] == nil {
		s.parts[k] = &Partition{HW: -1, LSO: -1, Preferred: -1, Epoch: 5}
	}
	return s.parts[k]
}

func (s *Broker) refusal(topic string, key int16, p int32) (*Partition, int16) {
	if code := s.Deny[topic][key]; code != 0 {
		return nil, code
	}
	part := s.parts[partkey.Of(topic, p)]
	if part == nil {
		return nil, kerr.UnknownTopicOrPartition.Code
	}
	if part.Follower && key != protocol.KeyFetch {
		return part, kerr.NotLeaderForPartition.Code
	}
	return part, 0
}

// Answer notes a request in Asked and answers it.
func (s *Broker) Answer(req kmsg.Request) kmsg.Response {
	s.Asked = append(s.Asked, req)
	switch q := req.(type) {
	case *kmsg.FetchRequest:
		return s.Fetch(q)
	case *kmsg.ListOffsetsRequest:
		return s.listOffsets(q)
	case *kmsg.OffsetForLeaderEpochRequest:
		return s.epochs(q)
	case *kmsg.ProduceRequest:
		return s.produce(q)
	case *kmsg.DeleteRecordsRequest:
		return s.deleteRecords(q)
	case *kmsg.EndTxnRequest: // its coordinator knows no producer
		return &kmsg.EndTxnResponse{Version: q.Version, ErrorCode: kerr.InvalidProducerIDMapping.Code}
	}
	if q, ok := req.(*kmsg.MetadataRequest); ok && s.admin == nil {
		return s.leaders(q)
	}
	if s.admin == nil {
		require.FailNow(s.t, "unexpected request", "%T", req)
	}
	return s.admin(req)
}

// leaders answers Metadata. The simulated broker has id 1.
func (s *Broker) leaders(q *kmsg.MetadataRequest) kmsg.Response {
	r := q.ResponseKind().(*kmsg.MetadataResponse)
	for k, part := range s.parts {
		a := kmsg.MetadataResponseTopicPartition{Partition: k.Partition, Leader: 1}
		if part.Follower {
			a.Leader = 2
		}
		r.Topics = append(r.Topics, kmsg.MetadataResponseTopic{Topic: &k.Topic, Partitions: []kmsg.MetadataResponseTopicPartition{a}})
	}
	return r
}

// Fetch answers a Fetch without waiting.
func (s *Broker) Fetch(q *kmsg.FetchRequest) kmsg.Response {
	require.EqualValues(s.t, 0, q.SessionID, "the proxy keeps sessions itself")
	require.EqualValues(s.t, -1, q.SessionEpoch)
	if s.OnFetch != nil {
		s.OnFetch()
	}
	r := q.ResponseKind().(*kmsg.FetchResponse)
	if s.Throttle != nil {
		r.ThrottleMillis = s.Throttle()
		if r.ThrottleMillis > 0 {
			return r
		}
	}
	left, first := int64(q.MaxBytes), true
	for _, t := range q.Topics {
		name := t.Topic
		unknownID := false
		if q.Version >= 13 {
			n, ok := s.IDs[t.TopicID]
			name, unknownID = n, !ok
		}
		rt := kmsg.NewFetchResponseTopic()
		rt.Topic = t.Topic
		rt.TopicID = t.TopicID
		for _, p := range t.Partitions {
			if s.LeaveOut != nil && s.LeaveOut(q, name, p.Partition) {
				continue
			}
			s.Reads++
			a := kmsg.NewFetchResponseTopicPartition()
			a.Partition = p.Partition
			a.HighWatermark = -1
			a.LastStableOffset = -1
			a.LogStartOffset = -1
			a.RecordBatches = []byte{}
			part, code := s.refusal(name, 1, p.Partition)
			switch {
			case unknownID:
				code = kerr.UnknownTopicID.Code
			case code != 0:
			case p.CurrentLeaderEpoch >= 0 && p.CurrentLeaderEpoch < part.Epoch:
				code = kerr.FencedLeaderEpoch.Code
			case p.CurrentLeaderEpoch > part.Epoch:
				code = kerr.UnknownLeaderEpoch.Code
			case q.Version >= 12 && p.LastFetchedEpoch >= 0:
				e, end := part.endFor(p.LastFetchedEpoch)
				switch {
				case e < 0 || p.FetchOffset < part.Start:
					code = kerr.OffsetOutOfRange.Code
				case e < p.LastFetchedEpoch || end < p.FetchOffset:
					a.DivergingEpoch.Epoch = e
					a.DivergingEpoch.EndOffset = end
				}
			}
			// An error or a diverging epoch is reported in place of an offset that lies outside the log.
			epochsAgree := code == 0 && a.DivergingEpoch.EndOffset < 0
			if epochsAgree && (p.FetchOffset < part.Start || p.FetchOffset > part.End()) {
				code = kerr.OffsetOutOfRange.Code
			}
			a.ErrorCode = code
			if code == 0 && a.DivergingEpoch.EndOffset < 0 {
				a.HighWatermark = part.high()
				a.LastStableOffset = part.stable()
				a.LogStartOffset = part.Start
				if q.Version >= 11 && (q.Rack != "" || !s.ByRack) {
					a.PreferredReadReplica = part.Preferred
				}
				limit := part.high()
				if q.IsolationLevel == 1 {
					limit = part.stable()
				}
				late := p.FetchOffset < part.EmptyBelow && (part.RemoteTakes == 0 || q.MaxWaitMillis < part.RemoteTakes)
				if late || a.PreferredReadReplica >= 0 {
					limit = 0
				}
				room := min(left, int64(p.PartitionMaxBytes))
				for _, b := range part.Batches {
					if b.NextOffset() <= p.FetchOffset || b.NextOffset() > limit {
						continue
					}
					if first || int64(len(b)) <= room {
						a.RecordBatches = append(a.RecordBatches, b...)
					} else {
						a.RecordBatches = append(a.RecordBatches, b[:max(room, 0)]...)
						break
					}
					room -= int64(len(b))
					first = false
				}
				left -= int64(len(a.RecordBatches))
				if q.IsolationLevel == 1 {
					for _, txn := range part.aborted { // all up to the end: a broker may name too many
						if txn.marker >= p.FetchOffset {
							at := kmsg.NewFetchResponseTopicPartitionAbortedTransaction()
							at.ProducerID = txn.pid
							at.FirstOffset = txn.first
							a.AbortedTransactions = append(a.AbortedTransactions, at)
						}
					}
				}
			}
			rt.Partitions = append(rt.Partitions, a)
		}
		r.Topics = append(r.Topics, rt)
	}
	return r
}

func (s *Broker) listOffsets(q *kmsg.ListOffsetsRequest) kmsg.Response {
	r := q.ResponseKind().(*kmsg.ListOffsetsResponse)
	for _, t := range q.Topics {
		rt := kmsg.NewListOffsetsResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			a := kmsg.NewListOffsetsResponseTopicPartition()
			a.Partition = p.Partition
			a.Timestamp = -1
			a.Offset = -1
			part, code := s.refusal(t.Topic, 2, p.Partition)
			if part != nil && q.ReplicaID == debugReplica {
				code = 0
			}
			a.ErrorCode = code
			if code == 0 {
				s.offsetOf(part, q, p.Timestamp, &a)
			}
			rt.Partitions = append(rt.Partitions, a)
		}
		r.Topics = append(r.Topics, rt)
	}
	return r
}

func (s *Broker) offsetOf(p *Partition, q *kmsg.ListOffsetsRequest, ts int64, a *kmsg.ListOffsetsResponseTopicPartition) {
	a.LeaderEpoch = p.Epoch
	switch ts {
	case protocol.TimestampLatest:
		a.Offset = p.high()
		if q.IsolationLevel == 1 {
			a.Offset = p.stable()
		}
		if q.ReplicaID == debugReplica {
			a.Offset = p.End()
		}
		return
	case protocol.TimestampEarliest, protocol.TimestampEarliestLocal:
		a.Offset = p.Start
		if ts == protocol.TimestampEarliestLocal {
			a.Offset = max(p.Start, p.EmptyBelow)
		}
		p.endFor(0)
		a.LeaderEpoch = p.chain.At(p.Start)
		return
	case protocol.TimestampLatestTiered, protocol.TimestampEarliestUpload:
		return
	}
	best := int64(-1)
	for _, b := range p.Batches {
		err := protocol.Records(b, func(r protocol.RecordView) bool {
			at := b.BaseOffset() + int64(r.OffsetDelta)
			t := b.Timestamp(r)
			if at < p.Start || at >= p.high() {
				return true
			}
			if ts == protocol.TimestampMax {
				if a.Offset < 0 || t > best {
					best = t
					a.Offset = at
					a.Timestamp = t
				}
			} else if a.Offset < 0 && t >= ts {
				a.Offset = at
				a.Timestamp = t
			}
			return true
		})
		require.NoError(s.t, err)
	}
}

func (s *Broker) epochs(q *kmsg.OffsetForLeaderEpochRequest) kmsg.Response {
	r := q.ResponseKind().(*kmsg.OffsetForLeaderEpochResponse)
	for _, t := range q.Topics {
		rt := kmsg.NewOffsetForLeaderEpochResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			a := kmsg.NewOffsetForLeaderEpochResponseTopicPartition()
			a.Partition = p.Partition
			a.LeaderEpoch = -1
			a.EndOffset = -1
			part, code := s.refusal(t.Topic, 23, p.Partition)
			switch {
			case code != 0:
			case p.CurrentLeaderEpoch >= 0 && p.CurrentLeaderEpoch < part.Epoch:
				code = kerr.FencedLeaderEpoch.Code
			case p.CurrentLeaderEpoch > part.Epoch:
				code = kerr.UnknownLeaderEpoch.Code
			default:
				a.LeaderEpoch, a.EndOffset = part.endFor(p.LeaderEpoch)
			}
			a.ErrorCode = code
			rt.Partitions = append(rt.Partitions, a)
		}
		r.Topics = append(r.Topics, rt)
	}
	return r
}

func (s *Broker) produce(q *kmsg.ProduceRequest) kmsg.Response {
	r := q.ResponseKind().(*kmsg.ProduceResponse)
	for _, t := range q.Topics {
		rt := kmsg.NewProduceResponseTopic()
		rt.Topic = t.Topic
		rt.TopicID = t.TopicID
		name := t.Topic
		if q.Version >= 13 {
			name = s.IDs[t.TopicID]
		}
		for _, p := range t.Partitions {
			a := kmsg.NewProduceResponseTopicPartition()
			a.Partition = p.Partition
			a.BaseOffset = -1
			part, code := s.refusal(name, 0, p.Partition)
			if code == 0 && len(p.Records) == 0 {
				code = kerr.InvalidRecord.Code // ProduceRequest.validateRecords
			}
			a.ErrorCode = code
			if code == 0 {
				b, _, err := protocol.NextBatch(append([]byte(nil), p.Records...))
				require.NoError(s.t, err)
				if s.Base != nil {
					a.BaseOffset = s.Base(b)
				}
				if a.BaseOffset < 0 {
					a.BaseOffset = part.Put(b)
				}
			}
			rt.Partitions = append(rt.Partitions, a)
		}
		r.Topics = append(r.Topics, rt)
	}
	return r
}

func (s *Broker) deleteRecords(q *kmsg.DeleteRecordsRequest) kmsg.Response {
	r := q.ResponseKind().(*kmsg.DeleteRecordsResponse)
	for _, t := range q.Topics {
		rt := kmsg.NewDeleteRecordsResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			a := kmsg.NewDeleteRecordsResponseTopicPartition()
			a.Partition = p.Partition
			a.LowWatermark = -1
			part, code := s.refusal(t.Topic, 21, p.Partition)
			a.ErrorCode = code
			if code == 0 {
				if p.Offset == -1 {
					p.Offset = part.high()
				}
				part.Start = max(part.Start, p.Offset)
				a.LowWatermark = part.Start
			}
			rt.Partitions = append(rt.Partitions, a)
		}
		r.Topics = append(r.Topics, rt)
	}
	return r
}

// AskedFor counts the requests of one API in Asked.
func (s *Broker) AskedFor(key int16) (n int) {
	for _, q := range s.Asked {
		if q.Key() == key {
			n++
		}
	}
	return n
}
