package pipeline

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// fetchProgress is the part of a partition's mirroring state that concerns fetching from the source: the source's leader, the back-off
// after errors, and the source's log start and last stable offsets.
type fetchProgress struct {
	src conns.Leader
	// token changes whenever the fetch offset is reset or the leader changes, so that responses to earlier requests are ignored.
	token         uint64
	fetchesRanges bool // fetchesRanges is set while a rangeReader fetches the partition in place of its fetcher.
	// smallResponse counts the unfinished merges of a small response's batches, so that all of the batches can go into one Produce request.
	// It is set only while a Fetch or Produce response is being handled.
	smallResponse *smallResponse
	// sourceIsQuick says that the last Fetch response was small and came from a nearby broker. A Fetch then takes no longer than a Produce
	// request, so one queued batch is enough to keep the writer busy.
	sourceIsQuick bool
	// awaitedBy is the fetcher whose Fetch request for this partition is in flight. A fetcher sets it only while that fetcher lags behind a
	// distant broker. The field may be used without mu.
	awaitedBy atomic.Pointer[fetcher]
	// drain makes the next fetch wait until no batch is queued or in flight. It is set when the source may have lost the last mirrored
	// records.
	drain bool
	// checkedEpoch is the epoch of the last source leader that was found to have all mirrored records. It is used only below Fetch v12,
	// where responses don't report diverged logs.
	checkedEpoch   int32
	fetchNotBefore time.Time // no fetch is sent before this time
	fetchFailures  int       // failed fetches in a row
	// badResponses counts the consecutive responses that could not be mirrored because of the same error, badText.
	badResponses    int
	badText         string
	startFollowedAt time.Time // when a move of the copy's log start was last requested
	start           logStartState
	stall           stableOffsetStall // tracks an open transaction that blocks the source's last stable offset
}

// handleFetchResponse handles one partition's part of a Fetch response that arrived at now. It adds to due the goroutines that must be
// woken afterwards.
func (p *Pipeline) handleFetchResponse(q *fetchPart, a *kmsg.FetchResponseTopicPartition, buf *kconn.Buffer, now time.Time, due *wakeUps) {
	if a.ErrorCode != 0 {
		due.source = p.fetchFailed(q.token, a.ErrorCode) || due.source
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.smallResponse = due.smallResponse
	p.sourceIsQuick = due.smallResponse != nil && due.smallResponse.near
	due.source = p.applyFetchResponse(q.token, q.spec, a, buf, now) || due.source
	p.smallResponse = nil
	p.addWriterWakeUp(due)
}

// addWriterWakeUp adds the pipeline's writer to due, if the pipeline may have batches to write. mu is held.
func (p *Pipeline) addWriterWakeUp(due *wakeUps) {
	if len(p.queue) > 0 || p.txns.buffer != nil {
		k := p.ws.writerKey(p, p.dst.Broker)
		if due.smallResponse != nil {
			due.smallResponse.pending = append(due.smallResponse.pending, pendingWrite{p, k})
		} else {
			due.writers = including(due.writers, k)
		}
	}
}

// applyFetchResponse processes a partition's Fetch response that has no error code, and reports whether the source's metadata must be
// refreshed. spec has the request's parameters, and token is the value that p.token had at the time of the request. If the fetch offset or
// the leader has changed since then, the response is ignored. mu is held.
func (p *Pipeline) applyFetchResponse(
	token uint64,
	spec fetchSpec,
	a *kmsg.FetchResponseTopicPartition,
	buf *kconn.Buffer,
	now time.Time,
) (stale bool) {
	switch {
	case p.token != token || !p.running:
		return false // Since the request, the position was reset, the leader has changed, or the pipeline has halted.
	case p.todo.endCheck != nil:
		// The source may have lost the last mirrored records. No record is appended until it is known whether the copy must be truncated.
		return false
	case p.fetchOffset() != spec.offset:
		return false // The response doesn't begin at the fetch offset, so its records would leave a gap or be duplicated.
	}

	p.fetchFailures = 0
	p.stats.LastFetch = now
	if p.tail.Position >= p.stats.SourceEnd {
		p.stats.CaughtUp = p.stats.LastFetch // the partition was caught up until this response
	}
	if a.HighWatermark >= 0 && a.HighWatermark != p.stats.SourceHigh {
		p.stats.SourceHigh = a.HighWatermark
		p.stats.HighMoved = now
	}
	if a.LastStableOffset >= 0 {
		p.stats.SourceEnd = a.LastStableOffset
	} else if a.HighWatermark >= 0 {
		p.stats.SourceEnd = a.HighWatermark
	}
	if p.tail.Position >= p.stats.SourceEnd && a.DivergingEpoch.EndOffset < 0 {
		p.warnIfSlowCopy()
		// The copy is known to be complete only as of the request's time, because the response may be old. This time is later stored in the
		// ledger, where others rely on it.
		p.caughtUpAt = spec.requestedAt
		if p.replaceDue() {
			p.wake()
		}
	}
	if a.LogStartOffset >= 0 {
		p.setSourceStart(a.LogStartOffset)
		p.start.overtaken = false
		if time.Since(p.startFollowedAt) >= logStartInterval {
			p.followStart()
		}
	}

	switch d := a.DivergingEpoch; {
	case d.EndOffset >= 0 || d.Epoch >= 0:
		// The source's log has diverged from the fetched records, so the source's next records must not be appended to them.
		p.handleMissingOffset(&EndCheck{Kind: Diverging, Epoch: d.Epoch, End: d.EndOffset})
		return false
	case a.LastStableOffset >= 0 && a.LastStableOffset < p.walk.Position && a.HighWatermark >= spec.offset:
		// The last stable offset has fallen below offsets that are already mirrored or queued. So a transaction that had ended is open
		// again (H17). The high watermark is tested to rule out a harmless cause: a new leader that has not caught up.
		p.requestEndCheck(&EndCheck{Kind: Unstable, End: a.LastStableOffset})
		return false
	}

	if p.maxVisible < 0 && a.HighWatermark >= spec.offset {
		// maxVisible, the bound on the offsets that clients may have read, is not known yet. The source's end is such a bound, because the
		// copy has only records of the source. But if the high watermark is below the fetch offset, the leader is new and has not caught
		// up, so its end can't be used.
		p.raiseMaxVisible(p.stats.SourceEnd)
	}
	p.trackStall(a.LastStableOffset, a.HighWatermark)
	if p.stats.Verified != spec.current || spec.buffered {
		// The code that copies consumer groups' offsets re-reads the pipelines only when the counter ws.changes has risen. That code must
		// also notice a new leader epoch on the source, and progress in fetching transactions. So the counter rises even if no batch is
		// written.
		p.ws.changes.Add(1)
	}
	p.stats.Verified = spec.current
	p.exposure.ObserveWatermark(a.HighWatermark, spec.requestedAt, p.tail.Position)
	if p.awaitsOpenUntil && a.HighWatermark >= 0 {
		p.walk.Open.Until = max(a.HighWatermark, a.LastStableOffset)
		p.awaitsOpenUntil = false
	}

	p.lastErr = ""
	bad := p.badResponses
	if spec.buffered || hasTxns(a, spec.offset) {
		// Transactional records wait in the transaction buffer for their markers. Otherwise a failover could keep half a transaction (M11).
		stale = p.handleWalkStop(p.addToTxnBuffer(spec, a))
		p.notifyProgress() // the last stable offset may have risen
	} else if len(a.RecordBatches) > 0 {
		stale = p.handleWalkStop(p.queueRecords(a.RecordBatches, a.AbortedTransactions, spec.current, p.producers, buf))
	}
	if p.badResponses == bad {
		// This response had no bad data, so the count of consecutive bad responses is reset.
		p.badResponses = 0
		p.badText = ""
	}

	if p.fetchOffset() >= p.stats.SourceEnd {
		p.reachedEndAt = now
		p.prio.recopies = false
	}
	p.prioritize()
	p.advance()
	if p.tail.Position == a.HighWatermark && a.LastStableOffset == a.HighWatermark {
		p.tail.OpenAt = false // every transaction has ended, whether its marker was fetched or not
		p.walk.Open.Clear()
	}
	if p.spoolJob() != nil {
		p.wake()
	}
	p.publishStatus()
	return stale
}

// fetchOffset returns the source offset at which the next fetch begins. mu is held.
func (p *Pipeline) fetchOffset() int64 {
	if w := p.txns.buffer; w != nil {
		return w.End()
	}
	return p.walk.Position
}

// queueRecords adds a partition's fetched batches to the queue of writes to the destination, without markers and aborted batches; see
// [chunks.Walk]. buf is the buffer that contains the batches. If the table seen is not nil, it receives each batch's header. mu is held.
func (p *Pipeline) queueRecords(
	records []byte,
	aborted []kmsg.FetchResponseTopicPartitionAbortedTransaction,
	known int32,
	seen *producers.Table,
	buf *kconn.Buffer,
) chunks.WalkEnd {
	var failed error
	p.walk.Producers = seen
	p.beginGathering(records)
	stop := chunks.Walk(&p.walk, known, records, aborted, func(c chunks.Chunk) {
		if failed == nil {
			failed = p.gather(c, buf)
		}
	})
	if failed == nil {
		failed = p.endGathering()
	}
	// HoleBase is the last queued batch's base offset plus its number of records. chunks.Walk has computed it for unmerged batches. It is
	// lower if batches were merged across holes, so the merger's value is used.
	p.walk.HoleBase = p.gathered.HoleBase
	if failed != nil {
		// The cursor (p.walk) has already moved beyond the failed batch and the following batches, so the partition must fail.
		p.failUnqueueable(stop.Base, failed)
		return chunks.WalkEnd{}
	}
	return stop
}

// handleWalkStop acts on the reason why [chunks.Walk] ended before the last batch. It reports whether the source's metadata is out of date.
// mu is held.
func (p *Pipeline) handleWalkStop(stop chunks.WalkEnd) (stale bool) {
	switch {
	case stop.Kind == chunks.EndNewerEpoch:
		// A batch has a newer leader epoch than the request, so it is fetched again with newer metadata.
		stale = true
		p.backOff()
	case stop.Kind == chunks.EndOverlap:
		// A batch of the source overlaps the end of the copy, and can only be appended whole. So the copy is truncated to the batch's base
		// offset (F8).
		p.drainThen(func() {
			p.haltForRecovery(HaltReason{Why: "rebase", Force: true, Truncate: true, TruncateAt: stop.Base})
		})
	case stop.Kind == chunks.EndBareMirror:
		p.handleBadData(fault.NewPermanent(fault.BareMirror, "%w", stop.Err))
	case stop.Kind == chunks.EndOldFormat:
		p.handleBadData(fault.NewPermanent(fault.SourceData,
			"the source has records of message format v0 or v1 at offset %d, which Lockstep does not convert: %w; "+
				"let the source rewrite or expire them", stop.Base, stop.Err))
	case errors.Is(stop.Err, protocol.ErrPartialBatch):
		p.handleBadData(fault.New(fault.SourceData, "the source's data at offset %d: %w", stop.Base, stop.Err))
	case stop.Kind != chunks.EndOfRecords:
		p.handleBadData(fault.NewPermanent(fault.SourceData, "the source's data at offset %d: %w", stop.Base, stop.Err))
	}
	return stale
}

// raiseMaxVisible raises maxVisible, the offset up to which clients may have read records. A consumer may read a batch that Lockstep then
// hides and mirrors again, for example after a lost Produce response. The consumer is then beyond the log's end. Up to maxVisible, it waits
// for the log to grow instead of getting OFFSET_OUT_OF_RANGE (H12).
//
// Only the first value is the source's end. Later values must not reach into a leader epoch that the ledger doesn't have yet. After an
// unclean election, consumers go back to the offset that OffsetForLeaderEpoch returns, which is maxVisible for the ledger's newest epoch.
// Too high a value would make them skip records of the next epoch. mu is held.
func (p *Pipeline) raiseMaxVisible(end int64) {
	if end > p.maxVisible {
		p.maxVisible = end
		p.publish()
	}
}

// maxBadResponses is how often in a row the source must return the same bad data before the partition fails. The source's log is then
// assumed to be at fault, rather than a garbled response.
const maxBadResponses = 5

// handleBadData handles data that can't be mirrored. The data is fetched again, and the partition fails if the error stays the same. mu is
// held.
func (p *Pipeline) handleBadData(err error) {
	if text := err.Error(); text != p.badText {
		p.badResponses = 0
		p.badText = text
	}
	p.badResponses++
	p.ws.Metrics.FetchErrors.WithLabelValues("bad_data").Inc()
	if p.badResponses >= maxBadResponses {
		p.badResponses = 0
		p.badText = ""
		p.fail(err)
		return
	}
	p.lastErr = fmt.Sprintf("fetch from the source (answer %d of %d before it FAILS): %v", p.badResponses, maxBadResponses, err)
	d := fault.Pause(p.badResponses-1, fault.PauseMin, fault.PauseMax)
	p.slog.Warn("the source's answer can't be mirrored; it is asked again", "err", err, "in", d)
	p.fetchNotBefore = time.Now().Add(d)
}

// logStartInterval bounds how often a moving log start offset of the source is written to the ledger.
const logStartInterval = time.Second

// handleMissingOffset handles a response which says that the source doesn't have the fetch offset. If the partition has a transaction
// buffer, the buffer is dropped, and the next fetch begins at the end of the copy. Otherwise the partition's goroutine is asked to check
// the end of the copy against the source. mu is held.
func (p *Pipeline) handleMissingOffset(a *EndCheck) {
	if p.txns.buffer != nil {
		p.setTxnBuffer(nil)
		p.drainThen(func() {}) // The source may have lost the commit marker of queued records, so the queue is dropped too.
		return
	}
	p.requestEndCheck(a)
}

// requestEndCheck makes the partition's goroutine check whether the source still has the last mirrored records. The source may have lost
// the queued batches too, so those are dropped first. mu is held.
func (p *Pipeline) requestEndCheck(a *EndCheck) {
	p.drainThen(func() {
		p.todo.endCheck = a
		p.wake()
	})
}

// drainThen runs f, but only if no batch is queued or in flight. Otherwise it drops the queue, and delays the next fetch until no write is
// in flight. That fetch runs into the same problem on the source, so drainThen is called again and can then run f. mu is held.
func (p *Pipeline) drainThen(f func()) {
	if len(p.queue) == 0 && p.inflight == nil {
		f()
		return
	}
	p.dropQueue()
	p.drain = true
}

// backOff delays the next fetch after an error. mu is held.
func (p *Pipeline) backOff() {
	p.fetchNotBefore = time.Now().Add(fault.Pause(p.fetchFailures, fault.PauseMin, fault.PauseMax))
	p.fetchFailures++
}

// handleOmitted delays the partition's next fetch after a faulty Fetch response. The response omitted the partition, although neither a
// fetch session nor the size limit explains that. An immediate retry would probably fail in the same way.
func (p *Pipeline) handleOmitted(token uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.token != token || !p.running {
		return
	}
	p.ws.Metrics.FetchErrors.WithLabelValues(fault.Code(kconn.ErrBadResponse)).Inc()
	p.lastErr = "fetch from the source: its broker's answer leaves the partition out"
	p.publishStatus()
	p.backOff()
}

// fetchFailed handles a partition's error code, and reports whether the source's metadata is out of date.
func (p *Pipeline) fetchFailed(token uint64, code int16) (stale bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.token != token || !p.running {
		return false
	}
	err := kerr.ErrorForCode(code)
	p.ws.Metrics.FetchErrors.WithLabelValues(fault.Code(err)).Inc()
	p.lastErr = fmt.Sprintf("fetch from the source: %v", err)
	p.publishStatus()
	switch {
	case code == kerr.OffsetOutOfRange.Code:
		p.handleMissingOffset(&EndCheck{Kind: OutOfRange})
	case staleMetadata(code):
		p.backOff()
		return true
	case unknownTopic(code):
		// The next Metadata response shows whether the topic was deleted or created again.
		p.backOff()
		return true
	case code == kerr.TopicAuthorizationFailed.Code:
		p.fail(fault.New(fault.Auth, "Lockstep's user may not read the source topic: give it READ and DESCRIBE there: %w", err))
	case code == kerr.CorruptMessage.Code:
		p.fail(fault.New(fault.SourceData, "the source says that its log is corrupt: %w", err))
	default:
		p.backOff()
		return true
	}
	return false
}

// staleMetadata reports whether a request should be repeated with fresh metadata,
// because it went to the wrong broker, had the wrong leader epoch or came too
// early.
func staleMetadata(code int16) bool {
	switch code {
	case kerr.NotLeaderForPartition.Code, kerr.FencedLeaderEpoch.Code, kerr.UnknownLeaderEpoch.Code,
		kerr.LeaderNotAvailable.Code, kerr.ReplicaNotAvailable.Code, kerr.KafkaStorageError.Code,
		kerr.OffsetNotAvailable.Code, kerr.ListenerNotFound.Code:
		return true
	}
	return false
}

// unknownTopic reports whether a code says that the topic is unknown. The topic
// may have been deleted, created again, or created only a moment ago.
func unknownTopic(code int16) bool {
	switch code {
	case kerr.UnknownTopicOrPartition.Code, kerr.UnknownTopicID.Code, kerr.InconsistentTopicID.Code:
		return true
	}
	return false
}
