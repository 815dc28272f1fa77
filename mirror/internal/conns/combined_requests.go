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

// Broker answers look-ups. It is a [kconn.Conn], or comes from [Pool.Share].
type Broker interface {
	kmsg.Requestor
	Version(key, lo, hi int16) (int16, error)
}

const (
	// sharedLinger lets the look-ups of partitions that got their last answer together come together again.
	sharedLinger = 2 * time.Millisecond
	// sharedReads is how many Fetch requests of one caller are shared. A longer scan needs larger answers.
	sharedReads = 4
	// These bound the answer to a shared Fetch. The first is the default batch.size of Java's producer.
	sharedPartitionBytes = 16 << 10
	sharedBytes          = 4 << 20
)

// Share is like With for f that only reads. Its questions about one partition go into the same requests as those of
// other callers, because a request costs a broker far more than a partition in it. From the first question that gets no
// good answer this way, f asks alone.
func (p *Pool) Share(ctx context.Context, addr string, f func(Broker) error) error {
	p.mu.Lock()
	s := &shared{pool: p, addr: addr, version: p.offers[addr]} // many callers that each borrowed a connection for that would open new ones
	p.mu.Unlock()
	if s.version == nil {
		if err := p.With(ctx, addr, func(c *kconn.Conn) error { s.version = c.Version; return nil }); err != nil {
			return err
		}
	}
	err := f(s)
	if s.endTurn != nil {
		s.endTurn()
	}
	return err
}

type shared struct {
	pool    *Pool
	addr    string
	version versions
	reads   int
	endTurn func() // set once it asks alone
}

// questionKind is what the questions of one request have in common.
type questionKind struct {
	addr         string
	level        priority.Level
	key, version int16
}

// subject names a partition as the answer does: by its topic's name or by its id.
type subject struct {
	topic     string
	id        [16]byte
	partition int32
}

type question struct {
	about  subject
	req    kmsg.Request
	answer kmsg.Response // nil if the caller must ask alone
}

func (s *shared) Version(key, lo, hi int16) (int16, error) { return s.version(key, lo, hi) }

func (s *shared) Request(ctx context.Context, req kmsg.Request) (resp kmsg.Response, err error) {
	if s.endTurn == nil {
		if about, ok := s.subjectOf(req); ok {
			q := &question{about: about, req: req}
			kind := questionKind{s.addr, priority.Of(ctx), req.Key(), req.GetVersion()}
			if s.pool.questions.Do(ctx, kind, q, s.askAll) == nil && q.answer != nil {
				return q.answer, nil
			}
		}
		s.endTurn, err = s.pool.turn(ctx, s.addr)
		if err != nil {
			return nil, err
		}
	}
	return s.send(ctx, req)
}

func (s *shared) send(ctx context.Context, req kmsg.Request) (resp kmsg.Response, err error) {
	err = s.pool.Long(ctx, s.addr, func(c *kconn.Conn) (err error) {
		resp, err = c.Request(ctx, req)
		return err
	})
	return resp, err
}

// subjectOf returns the one partition that a request is about, if the request can be shared.
func (s *shared) subjectOf(req kmsg.Request) (_ subject, ok bool) {
	switch r := req.(type) {
	case *kmsg.ListOffsetsRequest:
		if len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1 && r.IsolationLevel == 0 {
			return subject{topic: r.Topics[0].Topic, partition: r.Topics[0].Partitions[0].Partition}, true
		}
	case *kmsg.OffsetForLeaderEpochRequest:
		if len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1 {
			return subject{topic: r.Topics[0].Topic, partition: r.Topics[0].Partitions[0].Partition}, true
		}
	case *kmsg.FetchRequest:
		s.reads++
		onePartition := len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1
		// The merged Fetch reads uncommitted records and doesn't wait, so it can only stand in for requests that do the same. A caller that
		// has fetched often is scanning a log, and gets larger responses by asking alone.
		plain := r.IsolationLevel == 0 && r.MaxWaitMillis == 0
		if onePartition && plain && s.reads <= sharedReads {
			t := &r.Topics[0]
			if r.Version >= 13 {
				return subject{id: t.TopicID, partition: t.Partitions[0].Partition}, true
			}
			return subject{topic: t.Topic, partition: t.Partitions[0].Partition}, true
		}
	}
	return subject{}, false
}

func (s *shared) askAll(ctx context.Context, all ...*question) error {
	asked := map[subject]*question{}
	all = slices.DeleteFunc(all, func(q *question) bool { // a request may name a partition only once
		if asked[q.about] == nil {
			asked[q.about] = q
		}
		return asked[q.about] != q
	})
	if len(all) < 2 {
		return nil
	}
	resp, err := s.send(ctx, merged(all))
	if err != nil {
		return err
	}
	split(resp, func(about subject, good bool, answer kmsg.Response) {
		if q := asked[about]; q != nil && good {
			answer.SetVersion(resp.GetVersion())
			q.answer = answer
		}
	})
	return nil
}

// merged returns one request for questions of one kind, with one entry for each topic.
func merged(all []*question) kmsg.Request {
	places := map[subject]int{}
	place := func(q *question) (i int, known bool) {
		topic := subject{topic: q.about.topic, id: q.about.id}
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
				offsets.Topics = append(offsets.Topics, kmsg.ListOffsetsRequestTopic{Topic: q.about.topic})
			}
			offsets.Topics[i].Partitions = append(offsets.Topics[i].Partitions, r.Topics[0].Partitions[0])
		case *kmsg.OffsetForLeaderEpochRequest:
			req = epochs
			if !known {
				epochs.Topics = append(epochs.Topics, kmsg.OffsetForLeaderEpochRequestTopic{Topic: q.about.topic})
			}
			epochs.Topics[i].Partitions = append(epochs.Topics[i].Partitions, r.Topics[0].Partitions[0])
		case *kmsg.FetchRequest:
			req = fetch
			if !known {
				fetch.Topics = append(fetch.Topics, kmsg.FetchRequestTopic{Topic: q.about.topic, TopicID: q.about.id})
			}
			p := r.Topics[0].Partitions[0]
			p.PartitionMaxBytes = sharedPartitionBytes // only the first partition gets a batch above its limit (KIP-74)
			fetch.Topics[i].Partitions = append(fetch.Topics[i].Partitions, p)
		}
	}
	req.SetVersion(all[0].req.GetVersion())
	return req
}

// split calls each with an answer for every partition. A Fetch is good only with a whole batch, because the other
// partitions may have used up the answer's size.
func split(resp kmsg.Response, each func(about subject, good bool, answer kmsg.Response)) {
	switch r := resp.(type) {
	case *kmsg.ListOffsetsResponse:
		for _, t := range r.Topics {
			for i, p := range t.Partitions {
				one := []kmsg.ListOffsetsResponseTopic{{Topic: t.Topic, Partitions: t.Partitions[i : i+1]}}
				each(subject{topic: t.Topic, partition: p.Partition}, p.ErrorCode == 0, &kmsg.ListOffsetsResponse{Topics: one})
			}
		}
	case *kmsg.OffsetForLeaderEpochResponse:
		for _, t := range r.Topics {
			for i, p := range t.Partitions {
				one := []kmsg.OffsetForLeaderEpochResponseTopic{{Topic: t.Topic, Partitions: t.Partitions[i : i+1]}}
				each(subject{topic: t.Topic, partition: p.Partition}, p.ErrorCode == 0, &kmsg.OffsetForLeaderEpochResponse{Topics: one})
			}
		}
	case *kmsg.FetchResponse:
		for _, t := range r.Topics {
			for i := range t.Partitions {
				p := &t.Partitions[i]
				one := []kmsg.FetchResponseTopic{{Topic: t.Topic, TopicID: t.TopicID, Partitions: t.Partitions[i : i+1]}}
				b, _, err := protocol.NextBatch(p.RecordBatches)
				each(subject{t.Topic, t.TopicID, p.Partition},
					p.ErrorCode == 0 && err == nil && len(b) > 0, &kmsg.FetchResponse{Topics: one})
			}
		}
	}
}
