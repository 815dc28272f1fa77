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

// coordinator is a set of request hooks that make kfake, the fake Kafka, treat producers as Kafka's transaction coordinator does. It
// corrects the points that Lockstep relies on:
//
//   - Producer ids count from 0. kfake's own ids use all 63 bits, but Lockstep needs the upper bits for its own purposes.
//   - Only transactional producers get odd ids. kfake keeps one epoch for each id, whereas Kafka keeps one for each id and partition. So an
//     idempotent producer from another cluster would be fenced by a producer with the same id, even one that has never written to the same
//     partitions.
//   - When an idempotent producer raises its epoch in one partition, its retry in another partition is not fenced.
//   - InitProducerId with an outdated producer id or epoch is fenced. InitProducerId for an unknown transactional id succeeds (KIP-360).
//   - A request's producer id must belong to its transactional id, and a Produce with an outdated epoch begins no transaction.
//   - With KIP-890, a transaction's markers have the next epoch. kfake raises the epoch only after it has written the markers.
//   - The abort of a fenced producer is not treated as a retry, even if the producer's successor has the very next epoch.
//   - DescribeTransactions returns the outcome and the start time of the last transaction.
//   - DescribeProducers lists each producer that has written to a partition, even if the producer has no open transaction.
//
// kfake has no options for these points, so coordinator reads and writes kfake's unexported table of producers. It panics if a version of
// kfake has different fields. TestCoordinator and TestCoordinatorOnKafka check the same facts on kfake and on a real broker.
//
// All methods of coordinator run while kfake's own goroutine waits for them.
type coordinator struct {
	fake    *kfake.Cluster
	pids    reflect.Value
	next    int64
	history map[string]*txnHistory // by transactional id
}

// txnHistory holds the facts about a transactional id that Kafka's coordinator keeps but kfake, the fake Kafka, doesn't. They are needed to
// fence producers and to respond to DescribeTransactions as Kafka does.
type txnHistory struct {
	began         time.Time // when the last transaction began; zero if none has since InitProducerId
	takeoverEpoch int16     // the epoch of the last producer that initialised without a producer id, and so fenced all earlier producers
}

func patchCoordinator(fake *kfake.Cluster) {
	c := &coordinator{fake: fake, pids: field(reflect.ValueOf(fake), "pids").Addr(), history: map[string]*txnHistory{}}
	intercept(fake, c.initProducerID)
	intercept(fake, c.endTxn)
	intercept(fake, c.describe)
	intercept(fake, c.describeProducers)
	fake.Fault(
		kfake.Fault{
			Keys:  []kmsg.Key{kmsg.Produce, kmsg.AddPartitionsToTxn, kmsg.TxnOffsetCommit},
			When:  c.hasWrongProducerID,
			Err:   kerr.InvalidProducerIDMapping,
			Count: -1,
		},
		kfake.Fault{
			Keys:     []kmsg.Key{kmsg.AddOffsetsToTxn, kmsg.EndTxn},
			TopLevel: true,
			When:     c.hasWrongProducerID,
			Err:      kerr.InvalidProducerIDMapping,
			Count:    -1,
		},
		kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, When: c.hasWrongEpoch, Err: kerr.InvalidProducerEpoch, Count: -1},
		kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, When: c.lowerEpochs, Count: -1},
		kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, When: withoutRecords, Err: kerr.InvalidRecord, Count: -1},
	)
}

// intercept lets f handle all requests of the type R. If f returns nil, kfake handles the request itself.
func intercept[R kmsg.Request](fake *kfake.Cluster, f func(R) kmsg.Response) {
	var kind R
	fake.ControlKey(kind.Key(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		resp := f(r.(R))
		return resp, nil, resp != nil
	})
}

// field returns the named field of the struct that p points to. The result can be read and set even if the field is unexported.
func field(p reflect.Value, name string) reflect.Value {
	f := p.Elem().FieldByName(name)
	return reflect.NewAt(f.Type(), unsafe.Pointer(f.UnsafeAddr())).Elem()
}

// producerEntry gives access, through reflection, to the unexported entry in which kfake, the fake Kafka, keeps one producer's id, epoch
// and transaction state.
type producerEntry struct{ reflect.Value }

func (h producerEntry) id() int64    { return field(h.Value, "id").Int() }
func (h producerEntry) epoch() int16 { return int16(field(h.Value, "epoch").Int()) }
func (h producerEntry) open() bool   { return field(h.Value, "inTx").Bool() }

func (c *coordinator) lookUp(id string) (producerEntry, bool) {
	v := field(c.pids, "byTxid").MapIndex(reflect.ValueOf(id))
	return producerEntry{v}, v.IsValid()
}

// register adds a transactional id to kfake's tables, with the next producer id and the epoch -1. kfake then raises the epoch to 0.
func (c *coordinator) register(id string) producerEntry {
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
	return producerEntry{v}
}

func (c *coordinator) isCoordinator(id string) bool {
	return c.fake.CurrentNode() == c.fake.CoordinatorFor(id)
}

func (c *coordinator) initProducerID(r *kmsg.InitProducerIDRequest) kmsg.Response {
	resp := r.ResponseKind().(*kmsg.InitProducerIDResponse)
	if r.TransactionalID == nil {
		resp.ProducerID, resp.ProducerEpoch = 2*c.next, 0
		c.next++
		return resp
	}
	id := *r.TransactionalID
	if !c.isCoordinator(id) {
		return nil
	}
	h, known := c.lookUp(id)
	if !known {
		h = c.register(id)
		r.ProducerID = -1
		r.ProducerEpoch = -1
	}
	switch {
	case r.ProducerID < 0:
		c.history[id] = &txnHistory{takeoverEpoch: h.epoch() + 1}
	case r.ProducerID == h.id() && r.ProducerEpoch == h.epoch():
		c.history[id].began = time.Time{}
	case r.ProducerID == h.id() && r.ProducerEpoch == h.epoch()-1 && h.epoch() != c.history[id].takeoverEpoch && !h.open():
		resp.ProducerID, resp.ProducerEpoch = h.id(), h.epoch() // the producer has missed the response that last raised its epoch
		return resp
	default:
		resp.ErrorCode = kerr.ProducerFenced.Code
		if r.Version < 4 {
			resp.ErrorCode = kerr.InvalidProducerEpoch.Code
		}
		return resp
	}
	field(h.Value, "txTimeout").SetInt(int64(r.TransactionTimeoutMillis))
	field(h.Value, "lastWasCommit").SetBool(false)
	return nil
}

func (c *coordinator) endTxn(r *kmsg.EndTxnRequest) kmsg.Response {
	h, known := c.lookUp(r.TransactionalID)
	if known && c.isCoordinator(r.TransactionalID) && r.ProducerID == h.id() && r.ProducerEpoch < c.history[r.TransactionalID].takeoverEpoch {
		resp := r.ResponseKind().(*kmsg.EndTxnResponse)
		resp.ErrorCode = kerr.ProducerFenced.Code
		return resp
	}
	if !known || !h.open() {
		return nil
	}
	c.history[r.TransactionalID].began = field(h.Value, "txStart").Interface().(time.Time)
	if r.Version >= 5 && c.isCoordinator(r.TransactionalID) && r.ProducerID == h.id() && r.ProducerEpoch == h.epoch() {
		field(h.Value, "epoch").SetInt(int64(r.ProducerEpoch) + 1)
		writeMarkers(h.UnsafePointer(), r.Commit) // kfake then treats the request as a retry
	}
	return nil
}

//go:linkname writeMarkers github.com/twmb/franz-go/pkg/kfake.(*pidinfo).endTx
func writeMarkers(producer unsafe.Pointer, commit bool)

func (c *coordinator) describe(r *kmsg.DescribeTransactionsRequest) kmsg.Response {
	resp := r.ResponseKind().(*kmsg.DescribeTransactionsResponse)
	for _, id := range r.TransactionalIDs {
		s := kmsg.NewDescribeTransactionsResponseTransactionState()
		s.TransactionalID = id
		switch h, known := c.lookUp(id); {
		case !c.isCoordinator(id):
			s.ErrorCode = kerr.NotCoordinator.Code
		case !known:
			s.ErrorCode = kerr.TransactionalIDNotFound.Code
		default:
			c.describeEntry(&s, h)
		}
		resp.TransactionStates = append(resp.TransactionStates, s)
	}
	return resp
}

func (c *coordinator) describeEntry(s *kmsg.DescribeTransactionsResponseTransactionState, h producerEntry) {
	s.ProducerID = h.id()
	s.ProducerEpoch = h.epoch()
	s.TimeoutMillis = int32(field(h.Value, "txTimeout").Int())
	began := c.history[s.TransactionalID].began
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
	resp := r.ResponseKind().(*kmsg.DescribeProducersResponse)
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
		resp.Topics = append(resp.Topics, topic)
	}
	return resp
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

// identityIn returns the transactional id, producer id and epoch of a transactional request. id is empty for any other request.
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

func (c *coordinator) hasWrongProducerID(r kmsg.Request) bool {
	id, producer, _ := identityIn(r)
	h, known := c.lookUp(id)
	return id != "" && (!known || h.id() != producer)
}

func (c *coordinator) hasWrongEpoch(r kmsg.Request) bool {
	id, _, epoch := identityIn(r)
	h, known := c.lookUp(id)
	return known && h.epoch() != epoch
}

// lowerEpochs sets kfake's epoch for each idempotent producer in a Produce request to the lowest epoch that the producer has in the
// request's partitions. It always returns false. It is installed as the condition of a kfake fault only because kfake calls such conditions
// before each partition.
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
			h := producerEntry{field(c.pids, "ids").MapIndex(reflect.ValueOf(b.ProducerID()))}
			if !h.IsValid() || field(h.Value, "txid").String() != "" {
				continue
			}
			var epoch int64
			if w := partitionEntry(field(h.Value, "windows"), c.topicName(t), p.Partition); w.IsValid() {
				epoch = field(w, "epoch").Int()
			}
			if was, met := lowest[h.id()]; !met || epoch < was {
				lowest[h.id()] = epoch
				field(h.Value, "epoch").SetInt(epoch)
			}
		}
	}
	return false
}

func (c *coordinator) topicName(t kmsg.ProduceRequestTopic) string {
	names := field(field(reflect.ValueOf(c.fake), "data").Addr(), "id2t")
	if name := names.MapIndex(reflect.ValueOf(t.TopicID).Convert(names.Type().Key())); name.IsValid() {
		return name.String()
	}
	return t.Topic
}

// withoutRecords reports whether a Produce request has no records. A front sends such a request to test a client's right to write. Kafka
// rejects it as invalid, whereas kfake would reject it as corrupt.
func withoutRecords(request kmsg.Request) bool {
	return !slices.ContainsFunc(request.(*kmsg.ProduceRequest).Topics, func(t kmsg.ProduceRequestTopic) bool {
		return slices.ContainsFunc(t.Partitions, func(p kmsg.ProduceRequestTopicPartition) bool { return len(p.Records) > 0 })
	})
}
