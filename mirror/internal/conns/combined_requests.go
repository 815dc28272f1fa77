package conns

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Broker sends look-up requests, such as ListOffsets, to one Kafka broker. It is either a connection ([kconn.Conn]), or a value from
// [Pool.Share] that combines the requests of several callers.
type Broker interface {
	kmsg.Requestor
	Version(key, lo, hi int16) (int16, error)
}

const (
	// sharedLinger is how long a request for one partition, such as ListOffsets, waits to be combined with those of other callers. The
	// callers of one combined request get their responses at the same moment. This short wait lets their next requests be combined again.
	sharedLinger = 2 * time.Millisecond
	// sharedReads is how many Fetch requests of one caller may be combined with those of other callers. A combined Fetch returns few bytes
	// for each partition. A caller that fetches more often is scanning a log, and is faster with large Fetch requests of its own.
	sharedReads = 4
	// These limit the size of the response to a combined Fetch. sharedPartitionBytes is the default batch.size of the Java producer.
	sharedPartitionBytes = 16 << 10
	sharedBytes          = 4 << 20
)

// Share calls f with a [Broker] for addr. f must only read. If f sends a request for a single partition, that request is combined with
// those of other callers. That saves the broker work, because a request costs far more than a further partition in a request. If a combined
// request gives f no usable response, that request and all later requests of f are sent separately.
func (p *Pool) Share(ctx context.Context, addr string, f func(Broker) error) error {
	p.mu.Lock()
	// The broker's API versions are cached. Otherwise each caller would borrow a connection to get them, and many new connections would be
	// opened.
	s := &combiningBroker{pool: p, addr: addr, version: p.apiVersions[addr]}
	p.mu.Unlock()
	if s.version == nil {
		if err := p.With(ctx, addr, func(c *kconn.Conn) error { s.version = c.Version; return nil }); err != nil {
			return err
		}
	}
	err := f(s)
	if s.releaseSlot != nil {
		s.releaseSlot()
	}
	return err
}

// combiningBroker is the [Broker] that [Pool.Share] gives to one caller. It combines the caller's single-partition requests with those of
// other callers, and falls back to sending them separately.
type combiningBroker struct {
	pool        *Pool
	addr        string
	version     versionFunc
	reads       int
	releaseSlot func() // set once the caller sends its requests separately
}

// requestKind is the key by which single-partition requests are grouped, to be combined into one request. It consists of the broker's
// address, the priority, the API key and the API version.
type requestKind struct {
	addr         string
	level        priority.Level
	key, version int16
}

// partitionRef identifies a partition as a Kafka response does: by its number, and either its topic's name or its topic's id. It matches
// the parts of a combined response to the callers' requests.
type partitionRef struct {
	topic     string
	id        [16]byte
	partition int32
}

// partitionRequest is one caller's request for a single partition, which waits to be combined with the requests of other callers. It
// receives the caller's part of the combined response.
type partitionRequest struct {
	partition partitionRef
	req       kmsg.Request
	resp      kmsg.Response // nil if the caller must send the request separately
}

func (s *combiningBroker) Version(key, lo, hi int16) (int16, error) { return s.version(key, lo, hi) }

func (s *combiningBroker) Request(ctx context.Context, req kmsg.Request) (resp kmsg.Response, err error) {
	if s.releaseSlot == nil {
		if about, ok := s.partitionOf(req); ok {
			q := &partitionRequest{partition: about, req: req}
			kind := requestKind{s.addr, priority.Of(ctx), req.Key(), req.GetVersion()}
			if s.pool.combiner.Do(ctx, kind, q, s.sendCombined) == nil && q.resp != nil {
				return q.resp, nil
			}
		}
		s.releaseSlot, err = s.pool.acquireSlot(ctx, s.addr)
		if err != nil {
			return nil, err
		}
	}
	return s.send(ctx, req)
}

func (s *combiningBroker) send(ctx context.Context, req kmsg.Request) (resp kmsg.Response, err error) {
	err = s.pool.WithUnlimited(ctx, s.addr, func(c *kconn.Conn) (err error) {
		resp, err = c.Request(ctx, req)
		return err
	})
	return resp, err
}

// partitionOf returns the single partition that req is about. ok is false if req can't be combined with other requests.
func (s *combiningBroker) partitionOf(req kmsg.Request) (_ partitionRef, ok bool) {
	switch r := req.(type) {
	case *kmsg.ListOffsetsRequest:
		if len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1 && r.IsolationLevel == 0 {
			return partitionRef{topic: r.Topics[0].Topic, partition: r.Topics[0].Partitions[0].Partition}, true
		}
	case *kmsg.OffsetForLeaderEpochRequest:
		if len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1 {
			return partitionRef{topic: r.Topics[0].Topic, partition: r.Topics[0].Partitions[0].Partition}, true
		}
	case *kmsg.FetchRequest:
		s.reads++
		onePartition := len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1
		// The combined Fetch reads uncommitted records and doesn't wait, so it can only replace requests that do the same. A caller that
		// has fetched often is scanning a log, and gets larger responses from separate requests.
		plain := r.IsolationLevel == 0 && r.MaxWaitMillis == 0
		if onePartition && plain && s.reads <= sharedReads {
			t := &r.Topics[0]
			if r.Version >= 13 {
				return partitionRef{id: t.TopicID, partition: t.Partitions[0].Partition}, true
			}
			return partitionRef{topic: t.Topic, partition: t.Partitions[0].Partition}, true
		}
	}
	return partitionRef{}, false
}

func (s *combiningBroker) sendCombined(ctx context.Context, all ...*partitionRequest) error {
	byPartition := map[partitionRef]*partitionRequest{}
	all = slices.DeleteFunc(all, func(q *partitionRequest) bool { // A request may contain each partition only once.
		if byPartition[q.partition] == nil {
			byPartition[q.partition] = q
		}
		return byPartition[q.partition] != q
	})
	if len(all) < 2 {
		return nil
	}
	resp, err := s.send(ctx, mergeRequests(all))
	if err != nil {
		return err
	}
	splitResponse(resp, func(about partitionRef, good bool, partResp kmsg.Response) {
		if q := byPartition[about]; q != nil && good {
			partResp.SetVersion(resp.GetVersion())
			q.resp = partResp
		}
	})
	return nil
}

// mergeRequests combines single-partition requests of the same kind into one request, with one entry for each topic.
func mergeRequests(all []*partitionRequest) kmsg.Request {
	places := map[partitionRef]int{}
	place := func(q *partitionRequest) (i int, known bool) {
		topic := partitionRef{topic: q.partition.topic, id: q.partition.id}
		i, known = places[topic]
		if !known {
			i = len(places)
			places[topic] = i
		}
		return i, known
	}
	offsets := kmsg.NewPtrListOffsetsRequest()
	epochs := kmsg.NewPtrOffsetForLeaderEpochRequest()
	fetch := kmsg.NewPtrFetchRequest()
	offsets.ReplicaID = -1
	epochs.ReplicaID = -1
	fetch.ReplicaID = -1
	fetch.MaxBytes = sharedBytes
	fetch.SessionEpoch = -1
	var req kmsg.Request
	for _, q := range all {
		i, known := place(q)
		switch r := q.req.(type) {
		case *kmsg.ListOffsetsRequest:
			req = offsets
			if !known {
				offsets.Topics = append(offsets.Topics, kmsg.ListOffsetsRequestTopic{Topic: q.partition.topic})
			}
			offsets.Topics[i].Partitions = append(offsets.Topics[i].Partitions, r.Topics[0].Partitions[0])
		case *kmsg.OffsetForLeaderEpochRequest:
			req = epochs
			if !known {
				epochs.Topics = append(epochs.Topics, kmsg.OffsetForLeaderEpochRequestTopic{Topic: q.partition.topic})
			}
			epochs.Topics[i].Partitions = append(epochs.Topics[i].Partitions, r.Topics[0].Partitions[0])
		case *kmsg.FetchRequest:
			req = fetch
			if !known {
				fetch.Topics = append(fetch.Topics, kmsg.FetchRequestTopic{Topic: q.partition.topic, TopicID: q.partition.id})
			}
			p := r.Topics[0].Partitions[0]
			// A batch that exceeds this limit is returned only for the first partition of a Fetch (KIP-74).
			p.PartitionMaxBytes = sharedPartitionBytes
			fetch.Topics[i].Partitions = append(fetch.Topics[i].Partitions, p)
		}
	}
	req.SetVersion(all[0].req.GetVersion())
	return req
}

// splitResponse splits a combined response into one response for each partition, and calls the given function with every one. The argument
// good says whether the partition's response is usable. A Fetch response is usable only if it contains a whole batch, because the other
// partitions may have used up the size limit.
func splitResponse(resp kmsg.Response, each func(about partitionRef, good bool, partResp kmsg.Response)) {
	switch r := resp.(type) {
	case *kmsg.ListOffsetsResponse:
		for _, t := range r.Topics {
			for i, p := range t.Partitions {
				one := []kmsg.ListOffsetsResponseTopic{{Topic: t.Topic, Partitions: t.Partitions[i : i+1]}}
				each(partitionRef{topic: t.Topic, partition: p.Partition}, p.ErrorCode == 0, &kmsg.ListOffsetsResponse{Topics: one})
			}
		}
	case *kmsg.OffsetForLeaderEpochResponse:
		for _, t := range r.Topics {
			for i, p := range t.Partitions {
				one := []kmsg.OffsetForLeaderEpochResponseTopic{{Topic: t.Topic, Partitions: t.Partitions[i : i+1]}}
				each(partitionRef{topic: t.Topic, partition: p.Partition},
					p.ErrorCode == 0, &kmsg.OffsetForLeaderEpochResponse{Topics: one})
			}
		}
	case *kmsg.FetchResponse:
		for _, t := range r.Topics {
			for i := range t.Partitions {
				p := &t.Partitions[i]
				one := []kmsg.FetchResponseTopic{{Topic: t.Topic, TopicID: t.TopicID, Partitions: t.Partitions[i : i+1]}}
				b, _, err := protocol.NextBatch(p.RecordBatches)
				each(partitionRef{t.Topic, t.TopicID, p.Partition},
					p.ErrorCode == 0 && err == nil && len(b) > 0, &kmsg.FetchResponse{Topics: one})
			}
		}
	}
}
