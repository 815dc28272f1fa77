package proxytest

import (
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// debugReplica is the replica id with which a ListOffsets request also gets a response from a follower.
const debugReplica = -2

// Partition is one partition's log, offsets and leader epochs on the simulated Kafka broker of the proxy's tests.
type Partition struct {
	Batches   []protocol.Batch
	Start     int64
	HW        int64 // the high watermark; -1 means the log end
	LSO       int64 // the last stable offset; -1 means the high watermark
	Epoch     int32
	aborted   []Txn       // transactions that were aborted
	epochs    epoch.Chain // the leader epoch history, which Put, Truncate and endFor maintain
	Preferred int32
	// A Fetch below the offset EmptyBelow needs remote storage, and gets no records unless it waits for RemoteDelayMillis.
	EmptyBelow int64
	// RemoteDelayMillis is the maximum wait that a Fetch needs to get records from remote storage. If it is 0, no wait is long enough.
	RemoteDelayMillis int32
	Follower          bool // the simulated broker is a follower, and broker 2 is the leader
}

// Txn is an aborted transaction in a simulated broker's partition: the producer id, the offset of the first record and the offset of the
// marker.
type Txn struct{ pid, first, marker int64 }

// SetLeaderEpoch sets the leader epoch to e. As in a real broker, the epoch begins at the log end offset.
func (p *Partition) SetLeaderEpoch(e int32) {
	p.Epoch = e
	p.epochs = p.epochs.Assign(e, p.End())
}

// Truncate drops the last n batches, as a follower does if its new leader doesn't have them. It drops further batches if a transaction
// would otherwise remain open.
func (p *Partition) Truncate(n int) {
	p.Batches = p.Batches[:max(0, len(p.Batches)-n)]
	for i := len(p.Batches); i > 0 && p.Batches[i-1].IsTransactional() && !p.Batches[i-1].IsControl(); i-- {
		p.Batches = p.Batches[:i-1]
	}
	p.epochs = p.epochs.Truncate(p.End())
	for n := len(p.aborted); n > 0 && p.aborted[n-1].marker >= p.End(); n-- {
		p.aborted = p.aborted[:n-1]
	}
}

// endFor returns the epoch and the end offset that a broker would put in an OffsetForLeaderEpoch response for epoch e.
func (p *Partition) endFor(e int32) (int32, int64) {
	if p.epochs.Newest() < p.Epoch {
		p.SetLeaderEpoch(p.Epoch)
	}
	return p.epochs.AdvanceStart(p.Start).EndOffsetFor(e, p.End())
}

// End returns the log end offset.
func (p *Partition) End() int64 {
	if n := len(p.Batches); n > 0 {
		return p.Batches[n-1].NextOffset()
	}
	return p.Start
}

func (p *Partition) highWatermark() int64 {
	if p.HW >= 0 {
		return p.HW
	}
	return p.End()
}

func (p *Partition) lastStableOffset() int64 {
	if p.LSO >= 0 {
		return p.LSO
	}
	return p.highWatermark()
}

// Put appends a batch as a Produce request would, and returns its base offset. The batch may be a mirrored batch or a client's batch.
func (p *Partition) Put(b protocol.Batch) (base int64) {
	base = p.End()
	if p.epochs.Newest() < p.Epoch {
		p.SetLeaderEpoch(p.Epoch)
	}
	b.SetBase(base, p.Epoch)
	p.Batches = append(p.Batches, b)
	return base
}

// Broker is a simulated Kafka broker with its logs in memory. The proxy's tests use it as the destination, and can inspect the requests
// that it has received.
type Broker struct {
	t        require.TestingT
	parts    map[partkey.Key]*Partition
	IDs      map[[16]byte]string
	Deny     map[string]map[int16]int16 // the error codes to return, by topic and API key
	Requests []kmsg.Request             // the requests received, except those that the proxy only forwards
	Reads    int                        // counts the partitions of all Fetch requests
	// DuplicateOffset, if set, simulates the detection of duplicates in Produce requests. It returns the base offset of a batch that the
	// broker already has, or -1 for a new batch.
	DuplicateOffset func(b protocol.Batch) int64
	admin           func(kmsg.Request) kmsg.Response // handles the admin APIs
	OnFetch         func()                           // OnFetch, if set, is called before the broker responds to a Fetch.
	// Throttle, if set, returns the throttle time of a Fetch in milliseconds. A Fetch that is throttled gets no records.
	Throttle func() int32
	ByRack   bool // only clients that send a rack get a preferred read replica
	// Omit, if set, reports whether the response to a Fetch should leave a partition out.
	Omit func(q *kmsg.FetchRequest, topic string, p int32) bool
}

func newBroker(t require.TestingT) *Broker {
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

func (s *Broker) lookup(topic string, key int16, p int32) (*Partition, int16) {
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

// Respond appends a request to Requests, and returns the broker's response.
func (s *Broker) Respond(req kmsg.Request) kmsg.Response {
	s.Requests = append(s.Requests, req)
	switch q := req.(type) {
	case *kmsg.FetchRequest:
		return s.Fetch(q)
	case *kmsg.ListOffsetsRequest:
		return s.listOffsets(q)
	case *kmsg.OffsetForLeaderEpochRequest:
		return s.offsetForLeaderEpoch(q)
	case *kmsg.ProduceRequest:
		return s.produce(q)
	case *kmsg.DeleteRecordsRequest:
		return s.deleteRecords(q)
	case *kmsg.EndTxnRequest: // the simulated coordinator knows no producer ids
		return &kmsg.EndTxnResponse{Version: q.Version, ErrorCode: kerr.InvalidProducerIDMapping.Code}
	}
	if q, ok := req.(*kmsg.MetadataRequest); ok && s.admin == nil {
		return s.metadata(q)
	}
	if s.admin == nil {
		require.FailNow(s.t, "unexpected request", "%T", req)
	}
	return s.admin(req)
}

// metadata responds to a Metadata request. The simulated broker has the id 1.
func (s *Broker) metadata(q *kmsg.MetadataRequest) kmsg.Response {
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

// Fetch responds to a Fetch request at once, without waiting for records.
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
			if s.Omit != nil && s.Omit(q, name, p.Partition) {
				continue
			}
			s.Reads++
			a := kmsg.NewFetchResponseTopicPartition()
			a.Partition = p.Partition
			a.HighWatermark = -1
			a.LastStableOffset = -1
			a.LogStartOffset = -1
			a.RecordBatches = []byte{}
			part, code := s.lookup(name, 1, p.Partition)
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
				a.HighWatermark = part.highWatermark()
				a.LastStableOffset = part.lastStableOffset()
				a.LogStartOffset = part.Start
				if q.Version >= 11 && (q.Rack != "" || !s.ByRack) {
					a.PreferredReadReplica = part.Preferred
				}
				limit := part.highWatermark()
				if q.IsolationLevel == 1 {
					limit = part.lastStableOffset()
				}
				late := p.FetchOffset < part.EmptyBelow && (part.RemoteDelayMillis == 0 || q.MaxWaitMillis < part.RemoteDelayMillis)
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
					for _, txn := range part.aborted { // list all up to the log's end, because a real broker may also list too many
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
			part, code := s.lookup(t.Topic, 2, p.Partition)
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
		a.Offset = p.highWatermark()
		if q.IsolationLevel == 1 {
			a.Offset = p.lastStableOffset()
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
		a.LeaderEpoch = p.epochs.At(p.Start)
		return
	case protocol.TimestampLatestTiered, protocol.TimestampEarliestUpload:
		return
	}
	best := int64(-1)
	for _, b := range p.Batches {
		err := protocol.Records(b, func(r protocol.RecordView) bool {
			at := b.BaseOffset() + int64(r.OffsetDelta)
			t := b.Timestamp(r)
			if at < p.Start || at >= p.highWatermark() {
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

func (s *Broker) offsetForLeaderEpoch(q *kmsg.OffsetForLeaderEpochRequest) kmsg.Response {
	r := q.ResponseKind().(*kmsg.OffsetForLeaderEpochResponse)
	for _, t := range q.Topics {
		rt := kmsg.NewOffsetForLeaderEpochResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			a := kmsg.NewOffsetForLeaderEpochResponseTopicPartition()
			a.Partition = p.Partition
			a.LeaderEpoch = -1
			a.EndOffset = -1
			part, code := s.lookup(t.Topic, 23, p.Partition)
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
			part, code := s.lookup(name, 0, p.Partition)
			if code == 0 && len(p.Records) == 0 {
				code = kerr.InvalidRecord.Code // as Kafka's ProduceRequest.validateRecords does
			}
			a.ErrorCode = code
			if code == 0 {
				b, _, err := protocol.NextBatch(append([]byte(nil), p.Records...))
				require.NoError(s.t, err)
				if s.DuplicateOffset != nil {
					a.BaseOffset = s.DuplicateOffset(b)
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
			part, code := s.lookup(t.Topic, 21, p.Partition)
			a.ErrorCode = code
			if code == 0 {
				if p.Offset == -1 {
					p.Offset = part.highWatermark()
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

// CountRequests returns the number of received requests with the given API key.
func (s *Broker) CountRequests(key int16) (n int) {
	for _, q := range s.Requests {
		if q.Key() == key {
			n++
		}
	}
	return n
}
