package pipeline

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/produce"
)

// writing is the pipeline's side towards the destination.
type writing struct {
	dst      conns.Leader
	gen      int16        // of the open span
	tail     destlog.Tail // the end of the log as the destination has confirmed it
	recent   recents
	inflight *item // the one batch that is sent and unanswered; its writer frees it
	expected int64 // the physical base offset that the next batch should get
	sentAt   int64 // what expected was when inflight was sent
	unsure   int64 // sentAt of the first write with an unknown outcome, or -1
	disowned bool  // that write must not count even if it is in the log
	// mayShow is an offset above which nothing was ever shown. It is -1 until a new
	// owner has asked the source.
	mayShow    int64
	unexamined *Stretch      // may hold only markers (repair_direct_writes.go)
	foreign    *Stretch      // the newest one that this owner has not written
	produceTry int           // refused writes in a row
	cutOff     cutOff        // a large batch with which connections broke
	writeWait  time.Time     // no write is sent before
	idle       chan struct{} // Drain waits for it to be closed when nothing is in flight
}

// settle handles the answer for the batch in flight, and notes in due who has work after it.
func (p *Pipeline) settle(it *item, a *kmsg.ProduceResponseTopicPartition, eager chunks.Eagerness, due *wakeUps) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.gathered.Size() > 0 {
		p.trickle = due.lingered.add(p)
	}
	due.dest = p.answer(it, a) || due.dest
	p.trickle = nil
	p.mergeFor(eager)
	if p.refillAt == 0 || p.queued <= p.refillAt {
		due.fetchers = including(due.fetchers, p.src.Broker)
	}
}

// answer reports whether the destination's metadata may be out of date. mu is held.
func (p *Pipeline) answer(it *item, a *kmsg.ProduceResponseTopicPartition) (stale bool) {
	if p.inflight != it {
		return false // The write was given up meanwhile, and its outcome counts as unknown.
	}
	p.inflight = nil
	defer p.settled()

	outcome := produce.OutcomeOf(a.ErrorCode)
	if outcome != produce.OK {
		err := kerr.ErrorForCode(a.ErrorCode)
		p.ws.Metrics.ProduceErrors.WithLabelValues(fault.Code(err)).Inc()
		p.exposure.Wrote(err)
		p.lastErr = fmt.Sprintf("produce to the destination: %v", err)
	}
	switch outcome {
	case produce.Refused:
		// The batch was not appended, but may be accepted later. No other write was in flight, so the same generation
		// can continue at the same offset.
		p.dropQueue()
		p.writeWait = time.Now().Add(fault.Pause(p.produceTry, fault.PauseMin, fault.PauseMax))
		p.sourceWait = p.writeWait
		p.produceTry++
		return true
	case produce.Rejected: // not appended, and it won't be until a setting changes
		// The verdict gives the same advice while the partition is tried again as when it is FAILED.
		rejection := produce.Rejection(a.ErrorCode, a.ErrorMessage, it.size)
		p.exposure.Wrote(rejection)
		if it.merged > 0 { // separately they may be accepted, or the error names the right batch
			p.keepBatches(it, kerr.ErrorForCode(a.ErrorCode))
			return false
		}
		// The queued batches would chain to a batch that is not in the log.
		p.dropQueue()
		p.fail(rejection)
		return false
	case produce.Unknown:
		// The batch may have been appended, or may yet be. Sending it again at once could double it, so the owner first reads
		// the log again (I5).
		p.markUnsure(p.sentAt)
		p.doubt(Doubt{Why: fault.Code(kerr.ErrorForCode(a.ErrorCode))})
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
		p.disown(base)
		p.doubt(Doubt{Why: "lost_tail", Force: true})
		return true
	case base > p.expected:
		// Something else was appended in between. On a compacted topic the cleaner could keep that in place of mirrored records,
		// so nothing more is sent until the owner has inspected it (H1).
		between := &Stretch{p.expected, base, it.base}
		p.intruded(between)
		if p.compacted {
			p.suspect = between
			p.wake()
		}
	}
	p.confirm(it, base)
	return false
}

// confirm advances the tail over a batch that was appended at physical offset base. mu is held.
func (p *Pipeline) confirm(it *item, base int64) {
	now := time.Now()
	p.tail = destlog.Tail{
		VEnd:     it.vEnd,
		ChainEnd: it.base + it.count,
		P:        base + it.count,
		Position: it.next,
		Epoch:    it.epoch,
		Open:     it.open,
		OpenAt:   it.openAt,
		Gen:      p.gen,
		Under:    p.gen,
		At:       now.UnixMilli(),
	}
	p.recent.add(p.tail)
	p.expected = p.tail.P
	p.produceTry = 0
	p.cutOff = cutOff{}

	p.stats.LastAppend = now
	p.trips = [2]time.Duration{p.trips[1], now.Sub(p.takenAt)}
	p.exposure.Wrote(nil)
	p.stats.Bytes += int64(it.size)
	p.stats.Records += it.vEnd - it.base
	p.met.Bytes.Add(float64(it.size))
	p.met.Batches.Inc()
	p.met.Records.Add(float64(it.vEnd - it.base))

	p.sample(it.base, base, it.maxTS)
	p.publish()
	p.endLinger()
	p.advance()
	switch {
	case len(p.queue) == 0:
		p.report()
	case p.queue[0].batch != nil:
		p.knownEpoch(p.queue[0]) // This wakes the owner if the next batch begins a new leader epoch.
	}
}

// unsent handles a batch whose request failed as a whole. sure means that no byte of it was sent.
func (p *Pipeline) unsent(it *item, sure bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.inflight != it {
		return
	}
	p.inflight = nil
	p.lastErr = err.Error()
	p.exposure.Wrote(err)
	if !sure {
		p.markUnsure(p.sentAt)
		p.brokeOff(it, err)
	}
	if p.flowing {
		p.doubt(Doubt{Why: "connection"})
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
func (p *Pipeline) brokeOff(it *item, err error) {
	if it.size <= cutOffSize {
		return // So small a batch is not taken for the cause.
	}
	if errors.Is(err, kconn.ErrTimeout) || errors.Is(err, context.Canceled) {
		return // Lockstep has given the request up, and the broker has not closed the connection.
	}
	if p.cutOff.base != it.base || p.cutOff.times == 0 {
		p.cutOff = cutOff{base: it.base}
	}
	p.cutOff.times++
	if p.cutOff.times >= cutOffTimes {
		p.fail(fault.New(fault.Rejected,
			"the destination broker closed the connection %d times in a row when the batch of %d bytes at source offset %d was sent: "+
				"raise socket.request.max.bytes of the destination's brokers well above that size (see the broker's log: "+
				"\"InvalidReceiveException\"): %w",
			p.cutOff.times, it.size, it.base, err))
	}
}

// disconnected halts the pipeline after the connection to its leader broke, because the log may no
// longer end at the known tail.
func (p *Pipeline) disconnected(broker int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.flowing && p.dst.Broker == broker && p.inflight == nil {
		p.doubt(Doubt{Why: "connection"})
	}
}

// sample tells this instance's readers where a confirmed batch lies, which saves them round trips. mu is held.
func (p *Pipeline) sample(v, at, maxTS int64) {
	if p.shadowing() {
		return // readers see another log
	}
	p.live.Sample(v, at)
	p.live.Times(func(t *epoch.TimeIndex) { t.Add(at, maxTS) })
}

// restamped handles a batch to which the destination has given its own time. The batch must not count. mu is held.
func (p *Pipeline) restamped(base int64) {
	p.disown(min(base, p.sentAt))
	p.doubt(Doubt{Why: "log_append_time", Force: true})
	p.fail(fault.New(fault.Rejected,
		"the destination replaces the records' timestamps, because somebody has set message.timestamp.type=LogAppendTime on its topic: "+
			"Lockstep sets CreateTime again and repeats the batch. "+
			"If a manager of topics did that, have it leave the topic alone while it is mirrored"))
	p.ws.SyncConfigs()
}
