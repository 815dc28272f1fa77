package world

import (
	"encoding/binary"
	"reflect"
	"slices"
	"time"
	"unsafe"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// coordinator makes kfake treat producers as Kafka's transaction coordinator does, in the points that Lockstep relies on:
//
//   - Producer ids count from 0. kfake's fill all 63 bits, and Lockstep keeps its marks in the upper ones.
//   - Only transactional producers get odd ids. kfake keeps one epoch for each id, where Kafka keeps one in each partition.
//     So an idempotent producer from another cluster would be fenced by a namesake that has never written where it does.
//   - An idempotent producer's next epoch in one partition doesn't fence its retry in another.
//   - InitProducerId with an outdated identity is fenced, and one for an unknown transactional id is granted (KIP-360).
//   - A request's producer id must belong to its transactional id, and an outdated Produce begins no transaction.
//   - With KIP-890, a transaction's markers have the next epoch. kfake raises it only after it has written them.
//   - The abort of a fenced producer is no repeat, even if its successor has the very next epoch.
//   - DescribeTransactions tells how and when the last transaction went.
//   - DescribeProducers lists each producer that has written to a partition, also without an open transaction.
//
// kfake has no options for these, so this reads and seeds its unexported table of producers. A version of kfake with
// other fields makes it panic. TestCoordinator and TestCoordinatorOnKafka check the same facts here and on a real broker.
//
// All its methods run while kfake's own goroutine waits for them.
type coordinator struct {
	fake *kfake.Cluster
	pids reflect.Value
	next int64
	past map[string]*past // by transactional id
}

// past is what kfake forgets about a transactional id.
type past struct {
	began   time.Time // when the last transaction began; zero if none has since InitProducerId
	takenAt int16     // the epoch of the last producer that named no identity, and so fenced all before it
}

func coordinate(fake *kfake.Cluster) {
	c := &coordinator{fake: fake, pids: field(reflect.ValueOf(fake), "pids").Addr(), past: map[string]*past{}}
	control(fake, c.initProducerID)
	control(fake, c.endTxn)
	control(fake, c.describe)
	control(fake, c.describeProducers)
	fake.Fault(
		kfake.Fault{
			Keys:  []kmsg.Key{kmsg.Produce, kmsg.AddPartitionsToTxn, kmsg.TxnOffsetCommit},
			When:  c.unmapped,
			Err:   kerr.InvalidProducerIDMapping,
			Count: -1,
		},
		kfake.Fault{
			Keys:     []kmsg.Key{kmsg.AddOffsetsToTxn, kmsg.EndTxn},
			TopLevel: true,
			When:     c.unmapped,
			Err:      kerr.InvalidProducerIDMapping,
			Count:    -1,
		},
		kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, When: c.outdated, Err: kerr.InvalidProducerEpoch, Count: -1},
		kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, When: c.lowerEpochs, Count: -1},
		kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, When: withoutRecords, Err: kerr.InvalidRecord, Count: -1},
	)
}

// control lets f answer a kind of request. If f returns nil, kfake answers.
func control[R kmsg.Request](fake *kfake.Cluster, f func(R) kmsg.Response) {
	var kind R
	fake.ControlKey(kind.Key(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		answer := f(r.(R))
		return answer, nil, answer != nil
	})
}

// field returns a field of the struct that p points to, so that it can be read and set.
func field(p reflect.Value, name string) reflect.Value {
	f := p.Elem().FieldByName(name)
	return reflect.NewAt(f.Type(), unsafe.Pointer(f.UnsafeAddr())).Elem()
}

// holder is kfake's entry for a transactional id.
type holder struct{ reflect.Value }

func (h holder) id() int64    { return field(h.Value, "id").Int() }
func (h holder) epoch() int16 { return int16(field(h.Value, "epoch").Int()) }
func (h holder) open() bool   { return field(h.Value, "inTx").Bool() }

func (c *coordinator) holder(id string) (holder, bool) {
	v := field(c.pids, "byTxid").MapIndex(reflect.ValueOf(id))
	return holder{v}, v.IsValid()
}

// seed enters a transactional id with the next producer id. kfake then raises its epoch to 0.
func (c *coordinator) seed(id string) holder {
	byID := field(c.pids, "byTxid")
	v := reflect.New(byID.Type().Elem().Elem())
	field(v, "pids").Set(c.pids)
	producer := 2*c.next + 1
	field(v, "id").SetInt(producer)
	field(v, "epoch").SetInt(-1)
	field(v, "txid").SetString(id)
	field(v, "lastActive").Set(reflect.ValueOf(time.Now()))
	byID.SetMapIndex(reflect.ValueOf(id), v)
	field(c.pids, "ids").SetMapIndex(reflect.ValueOf(producer), v)
	c.next++
	return holder{v}
}

func (c *coordinator) asked(id string) bool { return c.fake.CurrentNode() == c.fake.CoordinatorFor(id) }

func (c *coordinator) initProducerID(r *kmsg.InitProducerIDRequest) kmsg.Response {
	answer := r.ResponseKind().(*kmsg.InitProducerIDResponse)
	if r.TransactionalID == nil {
		answer.ProducerID, answer.ProducerEpoch = 2*c.next, 0
		c.next++
		return answer
	}
	id := *r.TransactionalID
	if !c.asked(id) {
		return nil
	}
	h, known := c.holder(id)
	if !known {
		h = c.seed(id)
		r.ProducerID = -1
		r.ProducerEpoch = -1
	}
	switch {
	case r.ProducerID < 0:
		c.past[id] = &past{takenAt: h.epoch() + 1}
	case r.ProducerID == h.id() && r.ProducerEpoch == h.epoch():
		c.past[id].began = time.Time{}
	case r.ProducerID == h.id() && r.ProducerEpoch == h.epoch()-1 && h.epoch() != c.past[id].takenAt && !h.open():
		answer.ProducerID, answer.ProducerEpoch = h.id(), h.epoch() // it has not heard of the last raise
		return answer
	default:
		answer.ErrorCode = kerr.ProducerFenced.Code
		if r.Version < 4 {
			answer.ErrorCode = kerr.InvalidProducerEpoch.Code
		}
		return answer
	}
	field(h.Value, "txTimeout").SetInt(int64(r.TransactionTimeoutMillis))
	field(h.Value, "lastWasCommit").SetBool(false)
	return nil
}

func (c *coordinator) endTxn(r *kmsg.EndTxnRequest) kmsg.Response {
	h, known := c.holder(r.TransactionalID)
	if known && c.asked(r.TransactionalID) && r.ProducerID == h.id() && r.ProducerEpoch < c.past[r.TransactionalID].takenAt {
		answer := r.ResponseKind().(*kmsg.EndTxnResponse)
		answer.ErrorCode = kerr.ProducerFenced.Code
		return answer
	}
	if !known || !h.open() {
		return nil
	}
	c.past[r.TransactionalID].began = field(h.Value, "txStart").Interface().(time.Time)
	if r.Version >= 5 && c.asked(r.TransactionalID) && r.ProducerID == h.id() && r.ProducerEpoch == h.epoch() {
		field(h.Value, "epoch").SetInt(int64(r.ProducerEpoch) + 1)
		writeMarkers(h.UnsafePointer(), r.Commit) // kfake then answers the request as one that is repeated
	}
	return nil
}

//go:linkname writeMarkers github.com/twmb/franz-go/pkg/kfake.(*pidinfo).endTx
func writeMarkers(holder unsafe.Pointer, commit bool)

func (c *coordinator) describe(r *kmsg.DescribeTransactionsRequest) kmsg.Response {
	answer := r.ResponseKind().(*kmsg.DescribeTransactionsResponse)
	for _, id := range r.TransactionalIDs {
		s := kmsg.NewDescribeTransactionsResponseTransactionState()
		s.TransactionalID = id
		switch h, known := c.holder(id); {
		case !c.asked(id):
			s.ErrorCode = kerr.NotCoordinator.Code
		case !known:
			s.ErrorCode = kerr.TransactionalIDNotFound.Code
		default:
			c.fill(&s, h)
		}
		answer.TransactionStates = append(answer.TransactionStates, s)
	}
	return answer
}

func (c *coordinator) fill(s *kmsg.DescribeTransactionsResponseTransactionState, h holder) {
	s.ProducerID = h.id()
	s.ProducerEpoch = h.epoch()
	s.TimeoutMillis = int32(field(h.Value, "txTimeout").Int())
	began := c.past[s.TransactionalID].began
	switch {
	case h.open():
		s.State, began = "Ongoing", field(h.Value, "txStart").Interface().(time.Time)
	case began.IsZero():
		s.State, s.StartTimestamp = "Empty", -1
		return
	case field(h.Value, "lastWasCommit").Bool():
		s.State = "CompleteCommit"
	default:
		s.State = "CompleteAbort"
	}
	s.StartTimestamp = began.UnixMilli()
	for topic, partitions := range field(h.Value, "txParts").Seq2() {
		t := kmsg.DescribeTransactionsResponseTransactionStateTopic{Topic: topic.String()}
		for p := range partitions.Seq() {
			t.Partitions = append(t.Partitions, int32(p.Int()))
		}
		s.Topics = append(s.Topics, t)
	}
}

func (c *coordinator) describeProducers(r *kmsg.DescribeProducersRequest) kmsg.Response {
	answer := r.ResponseKind().(*kmsg.DescribeProducersResponse)
	for _, t := range r.Topics {
		topic := kmsg.DescribeProducersResponseTopic{Topic: t.Topic}
		for _, n := range t.Partitions {
			p := kmsg.DescribeProducersResponseTopicPartition{Partition: n}
			switch leader := c.fake.LeaderFor(t.Topic, n); {
			case leader < 0:
				p.ErrorCode = kerr.UnknownTopicOrPartition.Code
			case leader != c.fake.CurrentNode():
				p.ErrorCode = kerr.NotLeaderForPartition.Code
			default:
				p.ActiveProducers = c.producersOf(t.Topic, n)
			}
			topic.Partitions = append(topic.Partitions, p)
		}
		answer.Topics = append(answer.Topics, topic)
	}
	return answer
}

func (c *coordinator) producersOf(topic string, partition int32) (all []kmsg.DescribeProducersResponseTopicPartitionActiveProducer) {
	entry := func(h reflect.Value, table string) reflect.Value {
		if partitions := field(h, table).MapIndex(reflect.ValueOf(topic)); partitions.IsValid() {
			return partitions.MapIndex(reflect.ValueOf(partition))
		}
		return reflect.Value{}
	}
	for id, h := range field(c.pids, "ids").Seq2() {
		window := entry(h, "windows")
		if !window.IsValid() || !field(window, "seen").Bool() {
			continue
		}
		p := kmsg.DescribeProducersResponseTopicPartitionActiveProducer{
			ProducerID:            id.Int(),
			ProducerEpoch:         int32(field(window, "epoch").Int()),
			LastSequence:          int32(field(window, "nextSeq").Int()) - 1,
			LastTimestamp:         field(h, "lastActive").Interface().(time.Time).UnixMilli(),
			CoordinatorEpoch:      -1,
			CurrentTxnStartOffset: -1,
		}
		if field(h, "txid").String() != "" {
			p.CoordinatorEpoch = 0
		}
		if first := entry(h, "txPartFirstOffsets"); first.IsValid() {
			p.CurrentTxnStartOffset = first.Elem().Int()
			p.LastTimestamp = field(h, "txStart").Interface().(time.Time).UnixMilli()
		}
		all = append(all, p)
	}
	return all
}

// identityIn returns the producer of a transactional request. id is empty for any other request.
func identityIn(request kmsg.Request) (id string, producer int64, epoch int16) {
	switch r := request.(type) {
	case *kmsg.AddPartitionsToTxnRequest:
		return r.TransactionalID, r.ProducerID, r.ProducerEpoch
	case *kmsg.AddOffsetsToTxnRequest:
		return r.TransactionalID, r.ProducerID, r.ProducerEpoch
	case *kmsg.TxnOffsetCommitRequest:
		return r.TransactionalID, r.ProducerID, r.ProducerEpoch
	case *kmsg.EndTxnRequest:
		return r.TransactionalID, r.ProducerID, r.ProducerEpoch
	case *kmsg.ProduceRequest:
		const atProducer, atEpoch = 43, 51
		if r.TransactionID != nil && len(r.Topics) > 0 && len(r.Topics[0].Partitions) > 0 {
			if b := r.Topics[0].Partitions[0].Records; len(b) >= atEpoch+2 {
				return *r.TransactionID, int64(binary.BigEndian.Uint64(b[atProducer:])), int16(binary.BigEndian.Uint16(b[atEpoch:]))
			}
		}
	}
	return "", 0, 0
}

func (c *coordinator) unmapped(r kmsg.Request) bool {
	id, producer, _ := identityIn(r)
	h, known := c.holder(id)
	return id != "" && (!known || h.id() != producer)
}

func (c *coordinator) outdated(r kmsg.Request) bool {
	id, _, epoch := identityIn(r)
	h, known := c.holder(id)
	return known && h.epoch() != epoch
}

// lowerEpochs gives each idempotent producer of a request the lowest epoch that it has in those partitions. It is the condition
// of a fault that never strikes, because kfake asks that before each partition.
func (c *coordinator) lowerEpochs(request kmsg.Request) bool {
	r := request.(*kmsg.ProduceRequest)
	if r.TransactionID != nil {
		return false
	}
	lowest := map[int64]int64{}
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			b, _, err := protocol.NextBatch(p.Records)
			if err != nil || b.ProducerID() < 0 {
				continue
			}
			h := holder{field(c.pids, "ids").MapIndex(reflect.ValueOf(b.ProducerID()))}
			if !h.IsValid() || field(h.Value, "txid").String() != "" {
				continue
			}
			var here int64
			if w := entry(field(h.Value, "windows"), c.nameOf(t), p.Partition); w.IsValid() {
				here = field(w, "epoch").Int()
			}
			if was, met := lowest[h.id()]; !met || here < was {
				lowest[h.id()] = here
				field(h.Value, "epoch").SetInt(here)
			}
		}
	}
	return false
}

func (c *coordinator) nameOf(t kmsg.ProduceRequestTopic) string {
	names := field(field(reflect.ValueOf(c.fake), "data").Addr(), "id2t")
	if name := names.MapIndex(reflect.ValueOf(t.TopicID).Convert(names.Type().Key())); name.IsValid() {
		return name.String()
	}
	return t.Topic
}

// withoutRecords finds the Produce with which a front tests a right. Kafka calls it invalid, where kfake would call it corrupt.
func withoutRecords(request kmsg.Request) bool {
	return !slices.ContainsFunc(request.(*kmsg.ProduceRequest).Topics, func(t kmsg.ProduceRequestTopic) bool {
		return slices.ContainsFunc(t.Partitions, func(p kmsg.ProduceRequestTopicPartition) bool { return len(p.Records) > 0 })
	})
}
