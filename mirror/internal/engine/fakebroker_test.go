package engine

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// rawBatch builds an uncompressed v2 batch of n records "v<offset>".
type rawBatch struct {
	base     int64
	n        int
	epoch    int32
	pid      int64 // 0: none (-1)
	txn      bool
	control  bool
	abort    bool
	empty    bool
	holes    bool // every other record is missing; n counts the ones there
	logTime  bool
	maxTS    int64
	lastHole int // offsets behind the last record, gone
	pad      int // further bytes in each value
}

func (r rawBatch) bytes() protocol.Batch {
	return batchtest.Batch{
		Base: r.base, N: r.n, Epoch: r.epoch, PID: r.pid, Txn: r.txn, Control: r.control, Abort: r.abort, Empty: r.empty,
		Holes: r.holes, LogTime: r.logTime, MaxTS: r.maxTS, LastHole: r.lastHole, Pad: r.pad,
	}.Bytes()
}

type abortedList = []kmsg.FetchResponseTopicPartitionAbortedTransaction

func aborted(pidFirst ...int64) (out abortedList) {
	for i := 0; i < len(pidFirst); i += 2 {
		out = append(out, kmsg.FetchResponseTopicPartitionAbortedTransaction{ProducerID: pidFirst[i], FirstOffset: pidFirst[i+1]})
	}
	return out
}

// fakeLog is one partition of a fakeBroker.
type fakeLog struct {
	batches []protocol.Batch
	start   int64
	epoch   int32 // leader epoch
	chain   epoch.Chain
	lso     int64 // -1: the end
	lagging int64 // offsets above the high watermark, for ListOffsets
	aborted []kmsg.FetchResponseTopicPartitionAbortedTransaction
	// abortedEnd, if set, are the markers' offsets: a broker doesn't list what
	// ended before the fetch offset.
	abortedEnd []int64
}

func (l *fakeLog) end() int64 {
	if n := len(l.batches); n > 0 {
		return l.batches[n-1].NextOffset()
	}
	return l.start
}

func (l *fakeLog) append(b protocol.Batch) {
	l.batches = append(l.batches, b)
	l.chain = l.chain.Assign(b.PartitionLeaderEpoch(), b.BaseOffset())
}

// land is append behind all that is there, as the broker does it.
func (l *fakeLog) land(b protocol.Batch) {
	b.SetBase(l.end(), l.epoch)
	l.append(b)
}

// truncate drops batches from the first that ends above to.
func (l *fakeLog) truncate(to int64) {
	for n := len(l.batches); n > 0 && l.batches[n-1].NextOffset() > to; n-- {
		l.batches = l.batches[:n-1]
	}
	l.chain = l.chain.Truncate(l.end())
}

// fakeBroker speaks just enough of the protocol for an engine, on the test's network,
// and can be told to misbehave. One serves any number of partitions.
type fakeBroker struct {
	t      testing.TB
	ln     net.Listener
	wg     sync.WaitGroup
	id     ledger.ID
	mu     sync.Mutex
	logs   map[partkey.Key]*fakeLog
	open   map[net.Conn]bool
	onList func(*kmsg.ListOffsetsRequest) error // called without mu; an error hangs up
	listed func(*kmsg.ListOffsetsRequest)       // called without mu, when the response is made and not sent yet
	// asked is called, without mu, when the response to an OffsetForLeaderEpoch is made and not sent yet.
	asked  atomic.Pointer[func()]
	stable atomic.Pointer[func()] // runs after a response about the last stable offset is made
	// onProduce may respond for a partition itself: code -1 closes the connection instead of responding. It is called with mu held, before
	// the append; appended says what it did itself.
	corrupt   bool // batches with a wrong CRC are left to onProduce
	onProduce func(k partkey.Key, l *fakeLog, b protocol.Batch) (code int16, handled bool)
	onFetch   func(req *kmsg.FetchRequest)
	// breakFetch closes the connection instead of answering, garble changes what
	// is read from a partition; with mu held.
	breakFetch func(req *kmsg.FetchRequest) bool
	garble     func(p int32, records []byte) []byte
	// partitions that a Fetch response, given at once, says nothing of
	leaveOut map[int32]bool
	// a Fetch gets its response at once, whatever there is
	hurry     bool
	answerMax int // bytes of records in a Fetch response; 0: no limit
	// a Fetch response ends at its limits, also inside a batch
	cuts     bool
	mostOpen int                                                               // connections; 0: no limit
	dial     func(ctx context.Context, network, addr string) (net.Conn, error) // for a mirror
	// says how long a response waits; called with mu held
	delay    func(kmsg.Request) time.Duration
	produces int
	changed  chan struct{}
	maxFetch int16
	sessions fakeSessions
}

func newFakeBroker(t testing.TB) *fakeBroker {
	t.Helper()
	ln, err := network.Of(t.Context()).Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	b := &fakeBroker{
		t:        t,
		ln:       ln,
		id:       ledger.ID{1, 2, byte(ln.Addr().(*net.TCPAddr).Port)},
		logs:     map[partkey.Key]*fakeLog{},
		open:     map[net.Conn]bool{},
		changed:  make(chan struct{}),
		maxFetch: 18,
	}
	b.dial = fakekafka.Dial(t)
	b.wg.Go(func() { b.accept(ln) })
	t.Cleanup(b.close)
	return b
}

func (b *fakeBroker) close() {
	b.ln.Close()
	b.mu.Lock()
	for c := range b.open {
		c.Close()
	}
	b.mu.Unlock()
	b.wg.Wait()
}

// dropConns closes all connections.
func (b *fakeBroker) dropConns() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for c := range b.open {
		c.Close()
	}
}

func (b *fakeBroker) accept(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		b.mu.Lock()
		b.open[c] = true
		if b.mostOpen > 0 && len(b.open) > b.mostOpen {
			c.Close()
		}
		b.mu.Unlock()
		b.wg.Go(func() {
			defer func() {
				c.Close()
				b.mu.Lock()
				delete(b.open, c)
				b.mu.Unlock()
			}()
			_ = b.serve(c)
		})
	}
}

func (b *fakeBroker) log(topic string, p int32) *fakeLog {
	k := partkey.Of(topic, p)
	if b.logs[k] == nil {
		b.logs[k] = &fakeLog{lso: -1}
	}
	return b.logs[k]
}

// with runs f on a partition's log and lets long polls look again.
func (b *fakeBroker) with(topic string, p int32, f func(l *fakeLog)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f(b.log(topic, p))
	b.touch()
}

func (b *fakeBroker) touch() {
	close(b.changed)
	b.changed = make(chan struct{})
}

// cluster is the broker's metadata.
func (b *fakeBroker) cluster() *Cluster {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := &Cluster{Brokers: map[int32]string{1: b.ln.Addr().String()}, Topics: map[string]*TopicMeta{}}
	for k, l := range b.logs {
		t := c.Topics[k.Topic]
		if t == nil {
			t = &TopicMeta{ID: b.idOf(k.Topic)}
			c.Topics[k.Topic] = t
		}
		for len(t.Partitions) <= int(k.Partition) {
			t.Partitions = append(t.Partitions, PartitionMeta{-1, -1})
		}
		t.Partitions[k.Partition] = PartitionMeta{1, l.epoch}
	}
	return c
}

var errHangUp = errors.New("hang up")

func (b *fakeBroker) serve(c net.Conn) error {
	for {
		var size [4]byte
		if _, err := io.ReadFull(c, size[:]); err != nil {
			return err
		}
		frame := make([]byte, binary.BigEndian.Uint32(size[:]))
		if _, err := io.ReadFull(c, frame); err != nil {
			return err
		}
		key := int16(binary.BigEndian.Uint16(frame))
		version := int16(binary.BigEndian.Uint16(frame[2:]))
		corr := frame[4:8]
		body := frame[10+int(binary.BigEndian.Uint16(frame[8:])):]
		req := kmsg.RequestForKey(key)
		req.SetVersion(version)
		if req.IsFlexible() {
			body = body[1:]
		}
		if err := req.ReadFrom(body); err != nil {
			return err
		}
		resp, err := b.handle(req)
		if err != nil {
			return err
		}
		b.linger(req)
		resp.SetVersion(version)
		out := append([]byte{0, 0, 0, 0}, corr...)
		if resp.IsFlexible() && key != 18 {
			out = append(out, 0)
		}
		out = resp.AppendTo(out)
		binary.BigEndian.PutUint32(out, uint32(len(out)-4))
		if _, err := c.Write(out); err != nil {
			return err
		}
	}
}

func (b *fakeBroker) linger(req kmsg.Request) {
	var d time.Duration
	b.mu.Lock()
	if b.delay != nil {
		d = b.delay(req)
	}
	b.mu.Unlock()
	time.Sleep(d)
}

func (b *fakeBroker) handle(req kmsg.Request) (kmsg.Response, error) {
	switch r := req.(type) {
	case *kmsg.ApiVersionsRequest:
		resp := kmsg.NewPtrApiVersionsResponse()
		for _, k := range [][3]int16{{0, 3, 13}, {1, 4, b.maxFetch}, {2, 1, 7}, {18, 0, 3}, {21, 0, 2}, {23, 2, 4}} {
			resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: k[0], MinVersion: k[1], MaxVersion: k[2]})
		}
		return resp, nil
	case *kmsg.ProduceRequest:
		return b.produce(r)
	case *kmsg.FetchRequest:
		return b.fetchInSession(r)
	case *kmsg.DeleteRecordsRequest:
		p := r.Topics[0].Partitions[0]
		b.with(r.Topics[0].Topic, p.Partition, func(l *fakeLog) { l.start = max(l.start, p.Offset) })
		return &kmsg.DeleteRecordsResponse{
			Topics: []kmsg.DeleteRecordsResponseTopic{{Partitions: make([]kmsg.DeleteRecordsResponseTopicPartition, 1)}},
		}, nil
	case *kmsg.ListOffsetsRequest:
		if b.onList != nil {
			if err := b.onList(r); err != nil {
				return nil, err
			}
		}
		resp := b.listOffsets(r)
		if b.listed != nil {
			b.listed(r)
		}
		if f := b.stable.Load(); f != nil && r.IsolationLevel == 1 {
			(*f)()
		}
		return resp, nil
	case *kmsg.OffsetForLeaderEpochRequest:
		resp := b.epochEnd(r)
		if f := b.asked.Load(); f != nil {
			(*f)()
		}
		return resp, nil
	}
	return nil, fmt.Errorf("fake broker: unexpected %T", req)
}

// idOf is a topic's id: the broker's for "t". mu is held.
func (b *fakeBroker) idOf(topic string) ledger.ID {
	id := b.id
	id[15] = topic[0] - 't'
	return id
}

// name is the name of the topic with an id, "t" for one that it has no more. mu
// is held.
func (b *fakeBroker) name(topic string, id ledger.ID) string {
	if topic != "" {
		return topic
	}
	for k := range b.logs {
		if b.idOf(k.Topic) == id {
			return k.Topic
		}
	}
	return "t"
}

func fenced(cur int32, l *fakeLog) int16 {
	switch {
	case cur < 0 || cur == l.epoch:
		return 0
	case cur < l.epoch:
		return kerr.FencedLeaderEpoch.Code
	}
	return kerr.UnknownLeaderEpoch.Code
}

func (b *fakeBroker) produce(r *kmsg.ProduceRequest) (kmsg.Response, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer b.touch()
	b.produces++
	resp := kmsg.NewPtrProduceResponse()
	hangUp := false
	for _, t := range r.Topics {
		rt := kmsg.NewProduceResponseTopic()
		rt.Topic, rt.TopicID = t.Topic, t.TopicID
		for _, p := range t.Partitions {
			k := partkey.Of(b.name(t.Topic, t.TopicID), p.Partition)
			l := b.log(k.Topic, k.Partition)
			a := kmsg.NewProduceResponseTopicPartition()
			a.Partition, a.BaseOffset = p.Partition, -1
			batch, rest, err := protocol.NextBatch(append([]byte(nil), p.Records...))
			malformed := err != nil || len(rest) > 0 || batch.BaseOffset() != 0
			damaged := !malformed && !batch.CheckCRC() && !b.corrupt
			if malformed || damaged || batch.HasHoles() || batch.IsTransactional() {
				b.t.Errorf("a broker would refuse this batch: %v", err)
				a.ErrorCode = kerr.InvalidRecord.Code
			} else {
				handled := false
				if b.onProduce != nil {
					a.ErrorCode, handled = b.onProduce(k, l, batch)
				}
				if !handled {
					a.BaseOffset = l.end()
					batch.SetBase(a.BaseOffset, l.epoch)
					l.append(batch)
				}
				hangUp = hangUp || a.ErrorCode == -1
			}
			rt.Partitions = append(rt.Partitions, a)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	if hangUp {
		return nil, errHangUp
	}
	return resp, nil
}

func (b *fakeBroker) fetch(r *kmsg.FetchRequest) (*kmsg.FetchResponse, error) {
	deadline := time.Now().Add(time.Duration(r.MaxWaitMillis) * time.Millisecond)
	for {
		b.mu.Lock()
		if b.onFetch != nil {
			b.onFetch(r)
		}
		if b.breakFetch != nil && b.breakFetch(r) {
			b.mu.Unlock()
			return nil, errHangUp
		}
		resp, some := b.read(r)
		changed := b.changed
		b.mu.Unlock()
		wait := time.Until(deadline)
		if some || wait <= 0 || b.hurry {
			return resp, nil
		}
		select {
		case <-changed:
		case <-time.After(wait):
		}
	}
}

func (b *fakeBroker) read(r *kmsg.FetchRequest) (resp *kmsg.FetchResponse, some bool) {
	resp = kmsg.NewPtrFetchResponse()
	used := 0
	for _, t := range r.Topics {
		rt := kmsg.NewFetchResponseTopic()
		rt.Topic, rt.TopicID = t.Topic, t.TopicID
		for _, p := range t.Partitions {
			if b.leaveOut[p.Partition] {
				some = true
				continue
			}
			l := b.log(b.name(t.Topic, t.TopicID), p.Partition)
			if b.answerMax > 0 { // in the order of the request, until it is full
				p.PartitionMaxBytes = min(p.PartitionMaxBytes, int32(b.answerMax-used))
				if p.PartitionMaxBytes <= 0 {
					p.FetchOffset = l.end()
				}
			}
			a := kmsg.NewFetchResponseTopicPartition()
			a.Partition = p.Partition
			a.HighWatermark = -1
			a.LastStableOffset = -1
			a.LogStartOffset = -1
			a.ErrorCode = fenced(p.CurrentLeaderEpoch, l)
			last := p.LastFetchedEpoch
			e, end := l.chain.EndOffsetFor(last, l.end())
			checksEpoch := r.Version >= 12 && last >= 0
			unknownEpoch := end < 0 && (len(l.chain) > 0 || last > l.epoch)
			diverges := end >= 0 && (e < last || end < p.FetchOffset)
			switch {
			case a.ErrorCode != 0:
			case checksEpoch && unknownEpoch, p.FetchOffset < l.start:
				a.ErrorCode = kerr.OffsetOutOfRange.Code
			case checksEpoch && diverges:
				a.HighWatermark = l.end()
				a.LastStableOffset = l.end()
				a.LogStartOffset = l.start
				a.DivergingEpoch.Epoch, a.DivergingEpoch.EndOffset = e, end
				some = true
			case p.FetchOffset > l.end():
				a.ErrorCode = kerr.OffsetOutOfRange.Code
			default:
				a.HighWatermark = l.end()
				a.LastStableOffset = l.end()
				a.LogStartOffset = l.start
				if l.lso >= 0 {
					a.LastStableOffset = l.lso
				}
				for i, x := range l.aborted {
					if r.IsolationLevel == 1 && (len(l.abortedEnd) == 0 || l.abortedEnd[i] >= p.FetchOffset) {
						a.AbortedTransactions = append(a.AbortedTransactions, x)
					}
				}
				limit := l.end()
				if r.IsolationLevel == 1 {
					limit = a.LastStableOffset
				}
				a.RecordBatches = []byte{}
				for _, x := range l.batches {
					if x.NextOffset() > p.FetchOffset && x.BaseOffset() < limit {
						room := min(int(p.PartitionMaxBytes), int(r.MaxBytes)-used) - len(a.RecordBatches)
						if b.cuts && len(x) > room && used+len(a.RecordBatches) > 0 {
							if len(a.RecordBatches) > 0 {
								a.RecordBatches = append(a.RecordBatches, x[:max(room, 0)]...)
							}
							break
						}
						if len(a.RecordBatches) > 0 && len(a.RecordBatches)+len(x) > int(p.PartitionMaxBytes) {
							break
						}
						a.RecordBatches = append(a.RecordBatches, x...)
					}
				}
				if b.garble != nil {
					a.RecordBatches = b.garble(p.Partition, a.RecordBatches)
				}
				used += len(a.RecordBatches)
				aboveStable := r.IsolationLevel == 1 && a.LastStableOffset < p.FetchOffset
				some = some || len(a.RecordBatches) > 0 || aboveStable
			}
			some = some || a.ErrorCode != 0
			rt.Partitions = append(rt.Partitions, a)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp, some
}

func (b *fakeBroker) listOffsets(r *kmsg.ListOffsetsRequest) kmsg.Response {
	b.mu.Lock()
	defer b.mu.Unlock()
	resp := kmsg.NewPtrListOffsetsResponse()
	for _, t := range r.Topics {
		rt := kmsg.NewListOffsetsResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			l := b.log(t.Topic, p.Partition)
			a := kmsg.NewListOffsetsResponseTopicPartition()
			a.Partition, a.ErrorCode = p.Partition, fenced(p.CurrentLeaderEpoch, l)
			a.Offset = l.end()
			switch {
			case p.Timestamp == earliestTimestamp:
				a.Offset = l.start
			case r.IsolationLevel == 1 && l.lso >= 0:
				a.Offset = min(a.Offset, l.lso)
			case r.ReplicaID == -1:
				a.Offset -= l.lagging
			}
			rt.Partitions = append(rt.Partitions, a)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp
}

func (b *fakeBroker) epochEnd(r *kmsg.OffsetForLeaderEpochRequest) kmsg.Response {
	b.mu.Lock()
	defer b.mu.Unlock()
	resp := kmsg.NewPtrOffsetForLeaderEpochResponse()
	for _, t := range r.Topics {
		rt := kmsg.NewOffsetForLeaderEpochResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			l := b.log(t.Topic, p.Partition)
			a := kmsg.NewOffsetForLeaderEpochResponseTopicPartition()
			a.Partition, a.ErrorCode = p.Partition, fenced(p.CurrentLeaderEpoch, l)
			a.LeaderEpoch, a.EndOffset = l.chain.EndOffsetFor(p.LeaderEpoch, l.end())
			rt.Partitions = append(rt.Partitions, a)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp
}

// earliestTimestamp asks ListOffsets for the log start.
const earliestTimestamp = -2
