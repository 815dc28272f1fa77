package pipeline

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/produce"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// writer produces to one destination broker, over one connection. It sends one request at a time, with at most one
// batch for each partition. A broker has [Tuning].Lanes writers, by default two, because it reads one connection's next
// request only when it has answered the last.
type writer struct {
	brokerLoop
	hosting
	took     prometheus.Observer // how long the broker takes for a request
	trips    roundTrips
	finished atomic.Bool

	enc     produce.Encoder
	appends []produce.Append // only saves allocations
}

func newWriter(ws *Workers, k laneKey, addr string) *writer {
	w := &writer{took: ws.Metrics.Produced.WithLabelValues(strconv.Itoa(int(k.broker)))}
	w.init(ws, k, addr)
	return w
}

// finish ends the writer after the request that is under way.
func (w *writer) finish() {
	w.finished.Store(true)
	w.setParts(nil)
}

// idleLimit is how long a connection may lie unused before it is replaced
// rather than tried: brokers close theirs after connections.max.idle.ms (10
// minutes), and a batch sent into a closed one would have an unknown outcome.
const idleLimit = 4 * time.Minute

// sent is one partition's part of a request.
type sent struct {
	p    *Pipeline
	it   *item
	at   conns.Leader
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
		w.sendHome(w.takeGuests())
	}()
	for try, turn := 0, 0; ctx.Err() == nil && !w.finished.Load(); turn++ {
		if conn != nil && conn.WaitThrottle(ctx) != nil { // first, so that no batch counts as in flight meanwhile
			return
		}

		guests := w.takeGuests()
		list = w.collect(list[:0], turn, guests)
		if len(list) == 0 && turn == 0 && conn == nil { // a login may take as long as the first batch needs to get here
			conn, _ = w.dial(ctx) // the first write reports any error
			used = time.Now()
			continue
		}
		if len(list) == 0 {
			w.sendHome(guests)
			w.idle.Store(conn != nil && !conn.Closed())
			backoff.SleepOrWake(ctx, time.Second, w.wake) // refused produces are tried again
			w.idle.Store(false)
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
			if s := &list[i]; w.hasLost(s.p) { // its new writer has found this batch in flight
				w.ws.kickWriter(s.p, s.at.Broker)
			}
			list[i].it.free()
			list[i] = sent{}
		}
		w.sendHome(guests)
		if err != nil && ctx.Err() == nil {
			backoff.Sleep(ctx, fault.Pause(try-1, fault.PauseMin, fault.PauseMax))
		}
	}
}

// hasLost reports whether a partition of the last request has gone to other writers since.
func (w *writer) hasLost(p *Pipeline) bool {
	return p.Priority() != w.level || p.ws.lanes() != w.ws || w.finished.Load()
}

// roomForOne is the room for the first batch of a request, which must always fit.
const roomForOne = 1 << 30

// collect takes the next batch of each partition until the request is full. turn rotates the first partition, for
// fairness.
func (w *writer) collect(list []sent, turn int, guests []*Pipeline) []sent {
	ps := w.awakeParts()
	room := w.ws.Tuning.ProduceMaxBytes
	now := time.Now()
	for i := range len(ps) + len(guests) {
		var p *Pipeline
		if i < len(ps) {
			p = ps[(i+turn)%len(ps)]
		} else {
			p = guests[i-len(ps)]
		}
		limit := room
		if len(list) == 0 {
			limit = roomForOne
		}
		it, at, ok := p.take(w.broker, limit, now)
		if !ok {
			continue
		}
		list = append(list, sent{p: p, it: it, at: at})
		room -= it.size
		if room <= 0 || it.alone {
			break
		}
	}
	return list
}

func (w *writer) dial(ctx context.Context) (*kconn.Conn, error) {
	c, err := w.ws.Dest.Dial(ctx, w.addr)
	if err == nil {
		err = sound(ctx, c, slowTrip, settled)
	}
	if err != nil {
		if ctx.Err() == nil {
			w.ws.Metrics.Dials.WithLabelValues("destination", kconn.Name(err)).Inc()
		}
		return nil, errors.Join(kconn.ErrNotSent, err)
	}
	return c, nil
}

// broken handles a connection error. The request's outcome is unknown unless no byte of it was sent. Each partition
// that the writer may carry reads its tail again before the next write, because the broker may have lost the end of the log
// (F4b).
func (w *writer) broken(ctx context.Context, err error, list []sent, try int) {
	sure := errors.Is(err, kconn.ErrNotSent)
	if ctx.Err() == nil {
		w.ws.Logger.Warn("destination broker: will try again",
			"mirror", w.ws.Mirror, "conn", w.addr, "err", err, "cause", kconn.Name(err), "try", try)
		w.ws.Metrics.ProduceErrors.WithLabelValues(fault.Code(err)).Inc()
	}
	for i := range list {
		list[i].p.unsent(list[i].it, sure, err)
	}
	for _, p := range w.mayCarry() {
		p.disconnected(w.broker)
	}
	w.ws.RefreshDest()
}

// produce sends one request and hands the answers out.
func (w *writer) produce(ctx context.Context, conn *kconn.Conn, list []sent) error {
	hi := protocol.MaxVersion(protocol.KeyProduce)
	size := 0
	for i := range list {
		size += list[i].it.size
		if list[i].at.ID.IsZero() {
			hi = 12 // Later versions name topics by their ids, and this topic's is not known.
		}
	}
	v, err := conn.Version(int16(kmsg.Produce), 3, hi)
	if err != nil {
		conn.Close()
		return errors.Join(kconn.ErrNotSent, err)
	}

	t := &w.ws.Tuning
	began := time.Now()
	buf, err := conn.RoundTripRaw(ctx, int16(kmsg.Produce), v, w.encode(v, list), t.ProduceTimeout)
	clear(w.appends) // it must not keep batches alive
	took := time.Since(began)
	w.took.Observe(took.Seconds())
	w.trips.add(took, conn.RTT(), size, len(list))
	if err != nil {
		return err
	}
	defer buf.Release()

	resp, err := produce.Decode(conn, v, buf.Bytes())
	if err != nil {
		return err
	}
	w.ws.DestQuota.Note(resp.ThrottleMillis)
	due, left := answers(list, v, resp, w.trips.eagerness())
	due.send(w.ws)
	w.keep(ctx, due.lingered)
	if left != 0 {
		// The batches that got no response would stay in flight for ever. The error makes their outcome unknown.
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
	t := &w.ws.Tuning
	return w.enc.Encode(version, t.Acks, int32(t.ProduceTimeout.Milliseconds()), w.appends)
}

// answers hands each sent batch its part of the answer. left counts the batches that got none. A partition that is
// named twice counts once, or the batch that is missing instead would wait for ever.
func answers(list []sent, v int16, resp *kmsg.ProduceResponse, eager chunks.Eagerness) (due wakeUps, left int) {
	left = len(list)
	at := 0
	for i := range resp.Topics {
		rt := &resp.Topics[i]
		for j := range rt.Partitions {
			rp := &rt.Partitions[j]
			for range list { // brokers mostly answer in the order of the request
				s := &list[at]
				at = (at + 1) % len(list)
				if s.done || s.p.partition != rp.Partition || !s.isOf(rt, v) {
					continue // This batch has had its response, or was sent to another partition.
				}
				s.done = true
				s.p.settle(s.it, rp, eager, &due)
				left--
				break
			}
		}
	}
	return due, left
}

// isOf reports whether the batch was sent to a topic of a Produce response. From version 13 on, that names topics by their ids.
func (s *sent) isOf(rt *kmsg.ProduceResponseTopic, version int16) bool {
	if version >= 13 {
		return rt.TopicID == s.at.ID
	}
	return rt.Topic == s.p.topic
}

// roundTrips is the mean time that a writer's requests take beyond moving their bytes.
type roundTrips struct {
	mean     time.Duration
	perBatch time.Duration // compressing again costs as much for each batch of a request
	few      bool          // the last request had so few batches that its size depends on theirs
	far      bool          // the way alone takes longer than compressing the last request's batches
}

const (
	// slowTrip is the mean above which a destination counts as slow, because its brokers are busy or wait for replicas.
	// Round trips then limit a partition's throughput, and copying a batch takes a small part of one.
	slowTrip = 2 * time.Millisecond
	// perByte stands for 500 MB/s. Merging saves none of that time.
	perByte = 2 * time.Nanosecond
	// fewBatches in a request still gain by merging, about a fifth on a busy machine. Each further one makes the round
	// trip count for less: with 100 partitions, merging takes 1.7 times the CPU and gains nothing.
	fewBatches = 4
	// recompress is about how long a batch of 64 KiB takes to be decompressed and compressed again.
	recompress = 250 * time.Microsecond
)

// add takes in a request of size bytes. A single pause, such as for a broker's garbage collection, counts for little.
// way is the shortest round trip to the broker.
func (r *roundTrips) add(took, way time.Duration, size, batches int) {
	r.far = way > max(slowTrip, recompress*time.Duration(batches))
	r.few = batches <= 2*fewBatches
	trip := max(took-time.Duration(size)*perByte, 0)
	r.mean += (min(trip/time.Duration(1+max(batches-fewBatches, 0)), 5*slowTrip) - r.mean) / 16
	r.perBatch += (min(trip/time.Duration(batches), 5*slowTrip) - r.perBatch) / 16
}

func (r *roundTrips) eagerness() chunks.Eagerness {
	switch {
	case r.far, r.perBatch > slowTrip:
		return chunks.Compressed
	case r.mean > slowTrip, r.few:
		return chunks.Uncompressed
	}
	return chunks.OnlySmall
}
