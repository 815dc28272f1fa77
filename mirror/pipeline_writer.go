package mirror

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/produce"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// writer produces to one destination broker, for the partitions of one lane. It sends one request at a time, with at
// most one batch for each partition.
type writer struct {
	brokerLoop
	took  prometheus.Observer // how long the broker takes for a request
	trips roundTrips

	enc     produce.Encoder
	appends []produce.Append // only saves allocations
}

func newWriter(e *Engine, broker int32, addr string) *writer {
	w := &writer{took: e.Metrics.produced.WithLabelValues(e.Mirror, itoa(broker))}
	w.init(e, broker, addr)
	return w
}

// idleLimit is how long a connection may lie unused before it is replaced
// rather than tried: brokers close theirs after connections.max.idle.ms (10
// minutes), and a batch sent into a closed one would have an unknown outcome.
const idleLimit = 4 * time.Minute

// sent is one partition's part of a request.
type sent struct {
	p    *Partition
	it   *item
	at   conns.Leader
	slow bool // the broker's latest round trips were slow
	done bool // its part of the answer has been handled
}

func (w *writer) run(ctx context.Context) {
	ctx, cancel := w.begin(ctx)
	defer cancel()
	var (
		conn *kconn.Conn
		used time.Time
		list []sent
	)
	defer func() {
		if conn != nil {
			conn.Close()
		}
	}()
	for try, turn := 0, 0; ctx.Err() == nil; turn++ {
		if conn != nil && conn.WaitThrottle(ctx) != nil { // first, so that no batch counts as in flight meanwhile
			return
		}
		list = w.collect(list[:0], turn)
		if len(list) == 0 {
			w.sleep(ctx)
			continue
		}
		if conn != nil && time.Since(used) > idleLimit {
			conn.Close()
		}
		var err error
		if conn == nil || conn.Closed() {
			conn, err = w.dial(ctx)
		}
		if err == nil {
			err = w.produce(ctx, conn, list)
			used = time.Now()
		}
		if err != nil {
			w.broken(ctx, err, list, try)
			try++
		} else {
			try = 0
		}
		for i := range list {
			list[i].it.free()
			list[i] = sent{}
		}
		if err != nil && ctx.Err() == nil {
			backoff.Sleep(ctx, fault.Pause(try-1, fault.PauseMin, fault.PauseMax))
		}
	}
}

func (w *writer) sleep(ctx context.Context) {
	t := time.NewTimer(time.Second) // refused produces are tried again
	defer t.Stop()
	select {
	case <-w.wake:
	case <-t.C:
	case <-ctx.Done():
	}
}

// roomForOne is the room for the first batch of a request, which must always fit.
const roomForOne = 1 << 30

// collect takes the next batch of each partition until the request is full. turn rotates the first partition, for
// fairness.
func (w *writer) collect(list []sent, turn int) []sent {
	ps := w.partitions()
	room := w.eng.Tuning.ProduceMaxBytes
	now := time.Now()
	for i := range ps {
		p := ps[(i+turn)%len(ps)]
		limit := room
		if len(list) == 0 {
			limit = roomForOne
		}
		it, at, ok := p.take(w.broker, limit, now)
		if !ok {
			continue
		}
		list = append(list, sent{p: p, it: it, at: at, slow: w.trips.slow()})
		if room -= it.size; room <= 0 || it.alone {
			break
		}
	}
	return list
}

func (w *writer) dial(ctx context.Context) (*kconn.Conn, error) {
	c, err := w.eng.Dest.Dial(ctx, w.addr)
	if err != nil {
		if !canceled(ctx) {
			w.eng.Metrics.dials.WithLabelValues(w.eng.Mirror, "destination", kconn.Name(err)).Inc()
		}
		return nil, errors.Join(kconn.ErrNotSent, err)
	}
	return c, nil
}

// broken handles a connection error. The request's outcome is unknown unless no byte of it was sent. Each of the
// writer's partitions reads its tail again before the next write (F4b).
func (w *writer) broken(ctx context.Context, err error, list []sent, try int) {
	sure := errors.Is(err, kconn.ErrNotSent)
	if !canceled(ctx) {
		w.eng.Logger.Warn("destination broker: will try again", "mirror", w.eng.Mirror, "conn", w.addr, "err", err, "cause", kconn.Name(err), "try", try)
		w.eng.Metrics.produceErrs.WithLabelValues(w.eng.Mirror, fault.Code(err)).Inc()
	}
	for i := range list {
		list[i].p.unsent(list[i].it, sure, err)
	}
	for _, p := range w.partitions() {
		p.disconnected(w.broker)
	}
	w.eng.RefreshDest()
}

// produce sends one request and hands the answers out.
func (w *writer) produce(ctx context.Context, conn *kconn.Conn, list []sent) error {
	hi, size := protocol.MaxVersion(protocol.KeyProduce), 0
	for i := range list {
		size += list[i].it.size
		if list[i].at.ID.IsZero() {
			hi = 12
		}
	}
	v, err := conn.Version(int16(kmsg.Produce), 3, hi)
	if err != nil {
		conn.Close()
		return errors.Join(kconn.ErrNotSent, err)
	}
	t := &w.eng.Tuning
	began := time.Now()
	buf, err := conn.RoundTripRaw(ctx, int16(kmsg.Produce), v, w.encode(v, list), t.ProduceTimeout)
	clear(w.appends) // it must not keep batches alive
	took := time.Since(began)
	w.took.Observe(took.Seconds())
	w.trips.add(took, size, len(list))
	if err != nil {
		return err
	}
	defer buf.Release()
	resp := kmsg.NewPtrProduceResponse()
	resp.Version = v
	if err := resp.ReadFrom(buf.Bytes()); err != nil {
		conn.Close()
		return fmt.Errorf("%w: Produce v%d: %w", kconn.ErrNonsense, v, err)
	}
	w.eng.quotas.dest.Note(resp.ThrottleMillis)
	due, left := answers(list, v, resp)
	due.send(w.eng)
	if left != 0 {
		conn.Close()
		return fmt.Errorf("%w: Produce answer names %d partitions, sent were %d", kconn.ErrNonsense, len(list)-left, len(list))
	}
	return nil
}

// encode sorts the list by topic, and lays its request out.
func (w *writer) encode(version int16, list []sent) net.Buffers {
	slices.SortStableFunc(list, func(a, b sent) int { return strings.Compare(a.p.topic, b.p.topic) })
	w.appends = w.appends[:0]
	for i := range list {
		s := &list[i]
		w.appends = append(w.appends, produce.Append{Key: partkey.Of(s.p.topic, s.p.partition), At: s.at, Batch: s.it.batch})
	}
	t := &w.eng.Tuning
	return w.enc.Encode(version, t.Acks, int32(t.ProduceTimeout.Milliseconds()), w.appends)
}

// answers hands each sent batch its part of the answer. left counts the batches that got none. A partition that is
// named twice counts once, or the batch that is missing instead would wait for ever.
func answers(list []sent, v int16, resp *kmsg.ProduceResponse) (due wakeUps, left int) {
	left = len(list)
	at := 0
	for i := range resp.Topics {
		rt := &resp.Topics[i]
		for j := range rt.Partitions {
			rp := &rt.Partitions[j]
			for range list { // brokers mostly answer in the order of the request
				s := &list[at]
				at = (at + 1) % len(list)
				if s.done || s.p.partition != rp.Partition || v >= 13 && rt.TopicID != s.at.ID || v < 13 && rt.Topic != s.p.topic {
					continue
				}
				s.done = true
				s.p.settle(s, rp, &due)
				left--
				break
			}
		}
	}
	return due, left
}

// writing is the pipeline's side towards the destination.
type writing struct {
	dst      conns.Leader
	gen      int16 // of the open span
	everRan  bool  // the destination has confirmed tail to this owner
	tail     destlog.Tail
	recent   recents
	inflight *item
	expected int64 // the physical base offset that the next batch should get
	sentAt   int64 // what expected was when inflight was sent
	unsure   int64 // sentAt of the first write with an unknown outcome, or -1
	// mayShow is an offset above which nothing was ever shown. It is -1 until a new
	// owner has asked the source.
	mayShow    int64
	unexamined *stretch      // may hold only markers (pipeline_intruder.go)
	produceTry int           // refused writes in a row
	cutOff     cutOff        // a large batch with which connections broke
	writeWait  time.Time     // no write is sent before
	idle       chan struct{} // a hand-over waits for it to be closed when nothing is in flight
}

// settle handles the answer for the batch in flight, and notes in due who has work after it.
func (p *pipeline) settle(s *sent, a *kmsg.ProduceResponseTopicPartition, due *wakeUps) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gathered.Eager = s.slow
	due.dest = p.answer(s.it, a) || due.dest
	if p.refillAt == 0 || p.queued <= p.refillAt {
		due.fetchers = including(due.fetchers, p.src.Broker)
	}
}

// answer reports whether the destination's metadata may be out of date. mu is held.
func (p *pipeline) answer(it *item, a *kmsg.ProduceResponseTopicPartition) (stale bool) {
	if p.inflight != it {
		return false // given up meanwhile
	}
	p.inflight = nil
	defer p.settled()
	outcome := produce.OutcomeOf(a.ErrorCode)
	if outcome != produce.OK {
		err := kerr.ErrorForCode(a.ErrorCode)
		p.met.produceError(fault.Code(err))
		p.stats.exposure.Wrote(err)
		p.errOp = fmt.Sprintf("produce to the destination: %v", err)
	}
	switch outcome {
	case produce.Refused:
		// No other write was in flight, so the same generation can continue at the same offset.
		p.dropQueue()
		p.writeWait = time.Now().Add(fault.Pause(p.produceTry, fault.PauseMin, fault.PauseMax))
		p.sourceWait = p.writeWait
		p.produceTry++
		return true
	case produce.Rejected:
		if it.merged > 0 { // separately they may be accepted, or the error names the right batch
			p.keepBatches(kerr.ErrorForCode(a.ErrorCode))
			return false
		}
		// The queued batches would chain to a batch that is not in the log.
		p.dropQueue()
		p.setTodoErr(produce.Rejection(a.ErrorCode, a.ErrorMessage, it.size))
		return false
	case produce.Unknown:
		p.markUnsure(p.sentAt)
		p.doubt(fault.Code(kerr.ErrorForCode(a.ErrorCode)), regen{})
		return true
	}
	base := a.BaseOffset
	switch {
	case a.LogAppendTime > 0:
		p.restamped(base)
		return false
	case base < p.expected:
		// The leader has lost acknowledged batches, so this batch lacks its predecessors (H2, F3).
		p.slog.Warn("the destination lost the end of its log", "base", base, "expected", p.expected)
		p.markUnsure(base)
		p.doubt("lost_tail", regen{force: true})
		return true
	case base > p.expected:
		between := &stretch{p.expected, base, it.base}
		if p.intruded(between); p.compacted {
			p.suspect = between
			p.wake.wake()
		}
	}
	p.confirm(it, base)
	return false
}

// confirm advances the tail over a batch that was appended at physical offset base. mu is held.
func (p *pipeline) confirm(it *item, base int64) {
	now := time.Now()
	p.tail = destlog.Tail{VEnd: it.vEnd, ChainEnd: it.base + it.count, P: base + it.count, Position: it.next, Epoch: it.epoch, Open: it.open, OpenAt: it.openAt, Gen: p.gen, Under: p.gen, At: now.UnixMilli()}
	p.recent.add(p.tail)
	p.expected = p.tail.P
	p.produceTry, p.cutOff = 0, cutOff{}
	p.stats.lastAppend = now
	p.stats.exposure.Wrote(nil)
	p.stats.bytes += int64(it.size)
	p.stats.records += it.vEnd - it.base
	p.stats.progressed = true
	p.met.bytes.Add(float64(it.size))
	p.met.batches.Inc()
	p.met.records.Add(float64(it.vEnd - it.base))
	p.sample(it.base, base, it.maxTS)
	if is[running](p.state) || is[closed](p.state) || is[pausing](p.state) {
		p.publish()
	}
	p.advance()
	switch {
	case len(p.queue) == 0:
		p.report()
	case p.queue[0].batch != nil:
		p.knownEpoch(p.queue[0])
	}
}

// unsent handles a batch whose request failed as a whole. sure means that no byte of it was sent.
func (p *pipeline) unsent(it *item, sure bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.inflight != it {
		return
	}
	p.inflight = nil
	p.errOp = err.Error()
	p.stats.exposure.Wrote(err)
	if !sure {
		p.markUnsure(p.sentAt)
		p.brokeOff(it, err)
	}
	if is[running](p.state) {
		p.doubt("connection", regen{})
	}
	p.settled()
}

// cutOff counts connections in a row that broke with one batch under way.
type cutOff struct {
	base  int64
	times int
}

// A broker closes the connection, without an error code, when a request exceeds its socket.request.max.bytes. Each
// retry would open another generation. A batch above cutOffSize is therefore retried in a request of its own, and the
// partition fails when the batch has broken cutOffTimes connections in a row.
const (
	cutOffSize  = 1 << 20
	cutOffTimes = 3
)

// brokeOff counts a connection that broke while the item was in flight. mu is held.
func (p *pipeline) brokeOff(it *item, err error) {
	if it.size <= cutOffSize || errors.Is(err, kconn.ErrTimeout) || errors.Is(err, context.Canceled) {
		return
	}
	if p.cutOff.base != it.base || p.cutOff.times == 0 {
		p.cutOff = cutOff{base: it.base}
	}
	if p.cutOff.times++; p.cutOff.times >= cutOffTimes {
		p.setTodoErr(fault.New(fault.Rejected, "the destination broker closed the connection %d times in a row when the batch of %d bytes at source offset %d was sent: raise socket.request.max.bytes of the destination's brokers well above that size (see the broker's log: \"InvalidReceiveException\"): %w", p.cutOff.times, it.size, it.base, err))
	}
}

// disconnected sends the partition into recovery after the connection to its leader broke, because the log may no
// longer end at the known tail.
func (p *pipeline) disconnected(broker int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if is[running](p.state) && p.dst.Broker == broker && p.inflight == nil {
		p.doubt("connection", regen{})
	}
}

// sample tells this instance's readers where a confirmed batch lies, which saves them round trips. mu is held.
func (p *pipeline) sample(v, at, maxTS int64) {
	if p.shadowing() {
		return // readers see another log
	}
	p.live.Sample(v, at)
	p.live.Times(func(t *epoch.TimeIndex) { t.Add(at, maxTS) })
}
