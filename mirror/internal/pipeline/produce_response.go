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

// writeProgress is the part of a partition's mirroring state that concerns writing to the destination: the leader, the acknowledged end of
// the log, the batch in flight, and writes whose outcome is unknown.
type writeProgress struct {
	dst conns.Leader
	// gen is a number that is put into each new batch's header. Lockstep shows a batch only if the ledger entry has the same number for
	// that part of the log. So a new number hides delayed writes.
	gen          int16
	tail         destlog.Tail // the end of the log as the destination has acknowledged it
	recent       recentTails
	inflight     *queueItem // the one batch that is sent and awaits its response; its writer frees it
	expected     int64      // the base offset that the broker should give the next batch
	inflightBase int64      // the value of expected when inflight was sent
	firstUnsure  int64      // the inflightBase of the first write with an unknown outcome, or -1
	// unsureInvalid says that the write at firstUnsure has landed but is faulty, and must be hidden from clients. Either the destination
	// has lost the batches before it, or has replaced its timestamps.
	unsureInvalid bool
	// maxVisible is an offset above which no record was ever shown to clients. It is -1 until this instance has fetched the partition from
	// the source.
	maxVisible int64
	// unexamined is a range of offsets that the pipeline didn't write. It has yet to be read, to see whether a client has written
	// records there.
	unexamined      *ForeignRange
	foreign         *ForeignRange  // the newest range of offsets that somebody other than the mirror has written
	produceFailures int            // refused writes in a row
	oversized       oversizedBatch // a large batch that was in flight when connections broke
	writeNotBefore  time.Time      // no write is sent before this time
	drained         chan struct{}  // closed when no write is in flight any more; Drain waits for it
}

// handleProduceResponse handles the partition's Produce response for the batch in flight. It adds to due the goroutines that must be woken
// afterwards.
func (p *Pipeline) handleProduceResponse(it *queueItem, a *kmsg.ProduceResponseTopicPartition, eager chunks.Eagerness, due *wakeUps) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.gathered.Size() > 0 {
		p.smallResponse = due.lingered.add(p)
	}
	due.dest = p.applyProduceResponse(it, a) || due.dest
	p.smallResponse = nil
	p.setMergeEagerness(eager)
	if p.refillAt == 0 || p.queued <= p.refillAt {
		due.fetchers = including(due.fetchers, p.src.Broker)
	}
}

// applyProduceResponse acts on the error code and the base offset of a Produce response. It reports whether the destination's metadata may
// be out of date. mu is held.
func (p *Pipeline) applyProduceResponse(it *queueItem, a *kmsg.ProduceResponseTopicPartition) (stale bool) {
	if p.inflight != it {
		return false // The write was given up meanwhile, and its outcome counts as unknown.
	}
	p.inflight = nil
	defer p.notifyWriteEnded()

	outcome := produce.OutcomeOf(a.ErrorCode)
	if outcome != produce.OK {
		err := kerr.ErrorForCode(a.ErrorCode)
		p.ws.Metrics.ProduceErrors.WithLabelValues(fault.Code(err)).Inc()
		p.exposure.SetWriteError(err)
		p.lastErr = fmt.Sprintf("produce to the destination: %v", err)
	}
	switch outcome {
	case produce.Retriable:
		// The batch was not appended, but may be accepted later. No other write was in flight, so mirroring can continue at the same offset
		// without a recovery.
		p.dropQueue()
		p.writeNotBefore = time.Now().Add(fault.Pause(p.produceFailures, fault.PauseMin, fault.PauseMax))
		p.fetchNotBefore = p.writeNotBefore
		p.produceFailures++
		return true
	case produce.Rejected: // The batch was not appended, and won't be until a setting changes.
		// The partition's goroutine restarts a failed pipeline after a while. The error is stored so that the verdict keeps giving the same
		// advice during those attempts.
		rejection := produce.RejectionError(a.ErrorCode, a.ErrorMessage, it.size)
		p.exposure.SetWriteError(rejection)
		if it.merged > 0 {
			// The rejected batch was merged from several batches of the source. Those may be accepted separately. If not, the error will
			// name the batch that causes it.
			p.handleMergeFailure(it, kerr.ErrorForCode(a.ErrorCode))
			return false
		}
		// The queue is dropped, because its batches would follow the rejected batch, which is not in the log.
		p.dropQueue()
		p.fail(rejection)
		return false
	case produce.Unknown:
		// The batch may have been appended, or may yet be. Sending it again at once could duplicate it, so the partition's goroutine first
		// reads the log again (I5).
		p.markUnsure(p.inflightBase)
		p.haltForRecovery(HaltReason{Why: fault.Code(kerr.ErrorForCode(a.ErrorCode))})
		return true
	}

	base := a.BaseOffset
	switch {
	case a.LogAppendTime > 0:
		p.handleLogAppendTime(base)
		return false
	case base < p.expected:
		// The leader has lost acknowledged batches, so this batch lacks its predecessors (H2, F3).
		p.slog.Warn("the destination lost the end of its log", "base", base, "expected", p.expected)
		p.markInvalidWrite(base)
		p.haltForRecovery(HaltReason{Why: "lost_tail", Force: true})
		return true
	case base > p.expected:
		// Another writer has appended records in between. On a compacted topic, the log cleaner could keep those records in place of
		// mirrored ones. So no further batch is sent until the partition's goroutine has inspected them (H1).
		between := &ForeignRange{p.expected, base, it.base}
		p.handleForeignRange(between)
		if p.compacted {
			p.uninspected = between
			p.wake()
		}
	}
	p.confirm(it, base)
	return false
}

// confirm records that the destination has acknowledged a batch, and makes that batch the end of the copy. base is the offset that the
// broker has given the batch. mu is held.
func (p *Pipeline) confirm(it *queueItem, base int64) {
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
	p.produceFailures = 0
	p.oversized = oversizedBatch{}

	p.stats.LastAppend = now
	p.writeTimes = [2]time.Duration{p.writeTimes[1], now.Sub(p.takenAt)}
	p.exposure.SetWriteError(nil)
	p.stats.Bytes += int64(it.size)
	p.stats.Records += it.vEnd - it.base
	p.met.Bytes.Add(float64(it.size))
	p.met.Batches.Inc()
	p.met.Records.Add(float64(it.vEnd - it.base))

	p.indexBatch(it.base, base, it.maxTS)
	p.publish()
	p.endLinger()
	p.advance()
	switch {
	case len(p.queue) == 0:
		p.publishStatus()
	case p.queue[0].batch != nil:
		// If the next batch begins a new leader epoch, this wakes the partition's goroutine to store the epoch in the ledger.
		p.ensureEpochStored(p.queue[0])
	}
}

// handleRequestError handles a batch whose Produce request failed as a whole. sure means that no byte of the request was sent.
func (p *Pipeline) handleRequestError(it *queueItem, sure bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.inflight != it {
		return
	}
	p.inflight = nil
	p.lastErr = err.Error()
	p.exposure.SetWriteError(err)
	if !sure {
		p.markUnsure(p.inflightBase)
		p.countBrokenConn(it, err)
	}
	if p.running {
		p.haltForRecovery(HaltReason{Why: "connection"})
	}
	p.notifyWriteEnded()
}

// oversizedBatch counts how often in a row the connection to the destination broke while one large batch was being sent. It detects a batch
// that exceeds the broker's socket.request.max.bytes.
type oversizedBatch struct {
	base  int64
	times int
}

// A broker closes the connection, without an error code, when a request exceeds its socket.request.max.bytes. If the connection breaks
// while a batch above oversizedBytes is in flight, the batch is retried in a request of its own, to see whether it is the cause. The
// partition fails when the batch has broken oversizedMaxTries connections in a row. Endless retries would be costly, because each one
// changes the ledger entry.
const (
	oversizedBytes    = 1 << 20
	oversizedMaxTries = 3
)

// countBrokenConn counts a connection that broke while the given batch was in flight. mu is held.
func (p *Pipeline) countBrokenConn(it *queueItem, err error) {
	if it.size <= oversizedBytes {
		return // So small a batch is assumed not to be the cause.
	}
	if errors.Is(err, kconn.ErrTimeout) || errors.Is(err, context.Canceled) {
		return // Lockstep itself has given the request up, so the broker didn't close the connection.
	}
	if p.oversized.base != it.base || p.oversized.times == 0 {
		p.oversized = oversizedBatch{base: it.base}
	}
	p.oversized.times++
	if p.oversized.times >= oversizedMaxTries {
		p.fail(fault.New(fault.Rejected,
			"the destination broker closed the connection %d times in a row when the batch of %d bytes at source offset %d was sent: "+
				"raise socket.request.max.bytes of the destination's brokers well above that size (see the broker's log: "+
				"\"InvalidReceiveException\"): %w",
			p.oversized.times, it.size, it.base, err))
	}
}

// handleDisconnect halts the pipeline after the connection to the destination's leader broke, because the log may no longer end at the
// known offset.
func (p *Pipeline) handleDisconnect(broker int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.running && p.dst.Broker == broker && p.inflight == nil {
		p.haltForRecovery(HaltReason{Why: "connection"})
	}
}

// indexBatch adds an acknowledged batch to the proxy's indexes of offsets and timestamps, so that the proxy needs fewer lookups at the
// broker. v is the batch's offset on the source, and at is its offset on the destination's broker. mu is held.
func (p *Pipeline) indexBatch(v, at, maxTS int64) {
	if p.rebuilding() {
		// A compacted partition is being written a second time. Clients still read the first copy, so the second copy's batches are not
		// indexed.
		return
	}
	p.live.Sample(v, at)
	p.live.Times(func(t *epoch.TimeIndex) { t.Add(at, maxTS) })
}

// handleLogAppendTime handles a batch whose timestamps the destination has replaced with its own time. The batch must be hidden from
// clients. mu is held.
func (p *Pipeline) handleLogAppendTime(base int64) {
	p.markInvalidWrite(min(base, p.inflightBase))
	p.haltForRecovery(HaltReason{Why: "log_append_time", Force: true})
	p.fail(fault.New(fault.Rejected,
		"the destination replaces the records' timestamps, because somebody has set message.timestamp.type=LogAppendTime on its topic: "+
			"Lockstep sets CreateTime again and repeats the batch. "+
			"If a manager of topics did that, have it leave the topic alone while it is mirrored"))
	p.ws.SyncConfigs()
}
