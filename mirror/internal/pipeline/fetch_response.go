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

// reading is the pipeline's side towards the source.
type reading struct {
	src     conns.Leader
	token   uint64   // changes whenever the fetch offset is reset or the leader changes, so that late answers are ignored
	ranged  bool     // a reader fetches the partition in place of its fetcher (parallel_fetch.go)
	trickle *trickle // nil except while a small answer is taken in, or its batches stop lingering
	handy   bool     // the last answer was a trickle from a near broker, so the next takes no longer than a write
	// awaited is the fetcher with a backlog that has asked for the partition. It needs no lock.
	awaited atomic.Pointer[fetcher]
	// drain says that the source has cast doubt on the end of the log. The next fetch
	// waits until nothing is queued or in flight.
	drain      bool
	asked      int32     // below Fetch v12, the source's leader epoch for which the end was checked
	sourceWait time.Time // no fetch is sent before
	sourceTry  int       // failed fetches in a row
	badTries   int       // answers in a row that could not be mirrored, all because of badText
	badText    string
	advanced   time.Time // when the source's log start was last taken over
	start      logStart
	held       heldBack // the open transaction on the source that holds the partition back
}

// fetched handles one partition's part of a Fetch answer that arrived at now, and notes in due who has work after it.
func (p *Pipeline) fetched(q *asked, a *kmsg.FetchResponseTopicPartition, buf *kconn.Buffer, now time.Time, due *wakeUps) {
	if a.ErrorCode != 0 {
		due.source = p.fetchFailed(q.token, a.ErrorCode) || due.source
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.trickle = due.trickle
	p.handy = due.trickle != nil && due.trickle.near
	due.source = p.took(q.token, q.spec, a, buf, now) || due.source
	p.trickle = nil
	p.noteWork(due)
}

// noteWork names the pipeline's writer in due, if that has work. mu is held.
func (p *Pipeline) noteWork(due *wakeUps) {
	if len(p.queue) > 0 || p.txns.window != nil {
		k := p.ws.writerKey(p, p.dst.Broker)
		if due.trickle != nil {
			due.trickle.fed = append(due.trickle.fed, fed{p, k})
		} else {
			due.writers = including(due.writers, k)
		}
	}
}

// took takes in a response without an error, unless it is of no use any more. token and spec are those of its request. It reports
// whether the source's metadata is out of date, which a response that is ignored doesn't show. mu is held.
func (p *Pipeline) took(token uint64, spec fetchSpec, a *kmsg.FetchResponseTopicPartition, buf *kconn.Buffer, now time.Time) (stale bool) {
	switch {
	case p.token != token || !p.flowing:
		return false // Since the request, the position was reset, the leader has changed, or the pipeline has halted.
	case p.todo.question != nil:
		return false // The source may lack the end of the copy. No record is appended until it is known whether the copy must be cut.
	case p.fetchOffset() != spec.offset:
		return false // The response doesn't continue what the pipeline has, so its records would leave a gap or be doubled.
	}

	p.sourceTry = 0
	p.stats.LastFetch = now
	if p.tail.Position >= p.stats.SourceEnd {
		p.stats.CaughtUp = p.stats.LastFetch // the partition was caught up until this answer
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
		p.lateCopy()
		p.caught = spec.asked // a checkpoint passes it on as a promise, and the answer may be old
		if p.switchDue() {
			p.wake()
		}
	}
	if a.LogStartOffset >= 0 {
		p.heardStart(a.LogStartOffset)
		p.start.overtaken = false
		if time.Since(p.advanced) >= advanceEvery {
			p.followStart()
		}
	}

	switch d := a.DivergingEpoch; {
	case d.EndOffset >= 0 || d.Epoch >= 0:
		// The source's log has diverged from what was fetched, so its next records must not be appended to that.
		p.doubtEnd(&Question{Kind: Diverging, Epoch: d.Epoch, End: d.EndOffset})
		return false
	case a.LastStableOffset >= 0 && a.LastStableOffset < p.walk.Position && a.HighWatermark >= spec.offset:
		// A high watermark below the position would mean a new leader that has not caught up. If only the last stable
		// offset is below it, a transaction that had ended is open again (H17).
		p.ask(&Question{Kind: Unstable, End: a.LastStableOffset})
		return false
	}

	if p.mayShow < 0 && a.HighWatermark >= spec.offset { // a lower one comes from a new leader that has not caught up
		p.mayHaveShown(p.stats.SourceEnd) // no former owner can have shown more
	}
	p.hold(a.LastStableOffset, a.HighWatermark)
	if p.stats.Verified != spec.current || spec.windowed { // both matter to group offsets, also without a write
		p.ws.moves.Add(1)
	}
	p.stats.Verified = spec.current
	p.exposure.Told(a.HighWatermark, spec.asked, p.tail.Position)
	if p.setOpen && a.HighWatermark >= 0 {
		p.walk.Open.Until = max(a.HighWatermark, a.LastStableOffset)
		p.setOpen = false
	}

	p.lastErr = ""
	bad := p.badTries
	if spec.windowed || hasTxns(a, spec.offset) {
		// Transactional records wait in the window for their markers, or a failover could keep half a transaction (M11).
		stale = p.walkEnded(p.intoWindow(spec, a))
		p.tellMoved() // the last stable offset may have risen
	} else if len(a.RecordBatches) > 0 {
		stale = p.walkEnded(p.queueRecords(a.RecordBatches, a.AbortedTransactions, spec.current, p.producers, buf))
	}
	if p.badTries == bad {
		// This response had no bad data, which ends a row of bad ones.
		p.badTries = 0
		p.badText = ""
	}

	if p.fetchOffset() >= p.stats.SourceEnd {
		p.reached = now
		p.standing.recopies = false
	}
	p.prioritize()
	p.advance()
	if p.tail.Position == a.HighWatermark && a.LastStableOffset == a.HighWatermark {
		p.tail.OpenAt = false // every transaction has ended, whether its marker was seen or not
		p.walk.Open.Clear()
	}
	if p.spoolJob() != nil {
		p.wake()
	}
	p.report()
	return stale
}

// fetchOffset is where the next fetch begins. mu is held.
func (p *Pipeline) fetchOffset() int64 {
	if w := p.txns.window; w != nil {
		return w.End()
	}
	return p.walk.Position
}

// queueRecords queues committed batches that lie in buf; see [chunks.Walk]. seen,
// which may be nil, is shown their headers. mu is held.
func (p *Pipeline) queueRecords(
	records []byte,
	aborted []kmsg.FetchResponseTopicPartitionAbortedTransaction,
	known int32,
	seen *producers.Table,
	buf *kconn.Buffer,
) chunks.Stop {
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
	p.walk.ChainEnd = p.gathered.ChainEnd // joined batches may end before the walk's count
	if failed != nil {
		// The walk has passed the batches behind it already.
		p.unprepared(stop.Base, failed)
		return chunks.Stop{}
	}
	return stop
}

// walkEnded acts on the reason why a walk ended early, and reports whether the
// source's metadata is out of date. mu is held.
func (p *Pipeline) walkEnded(stop chunks.Stop) (stale bool) {
	switch {
	case stop.Kind == chunks.StopNewerEpoch:
		// A batch has a newer leader epoch than the request, so it is fetched again with newer metadata.
		stale = true
		p.backOff()
	case stop.Kind == chunks.StopRebase:
		// A batch overlaps the end of the log and can only be appended whole, so the log is cut to its base offset (F8).
		p.drainThen(func() { p.doubt(Doubt{Why: "rebase", Force: true, HasCut: true, Cut: stop.Base}) })
	case stop.Kind == chunks.StopBareMirror:
		p.badAnswer(fault.ForGood(fault.BareMirror, "%w", stop.Err))
	case stop.Kind == chunks.StopOldFormat:
		p.badAnswer(fault.ForGood(fault.SourceData,
			"the source has records of message format v0 or v1 at offset %d, which Lockstep does not convert: %w; "+
				"let the source rewrite or expire them", stop.Base, stop.Err))
	case errors.Is(stop.Err, protocol.ErrPartialBatch):
		p.badAnswer(fault.New(fault.SourceData, "the source's data at offset %d: %w", stop.Base, stop.Err))
	case stop.Kind != chunks.StopNone:
		p.badAnswer(fault.ForGood(fault.SourceData, "the source's data at offset %d: %w", stop.Base, stop.Err))
	}
	return stale
}

// mayHaveShown raises the offset up to which readers may have seen records. A batch is visible as soon as the
// destination has it, even if its answer is lost and the next generation declares it dead. Its records are then
// mirrored again, and a reader that is already past them must wait (H12).
//
// The offset must not be higher than necessary. OffsetForLeaderEpoch reports it as the end of the chain's newest epoch,
// and a reader above it continues there after an unclean election. With the source's end, that reader would skip the
// records of an epoch that is fetched but not yet in the chain. mu is held.
func (p *Pipeline) mayHaveShown(end int64) {
	if end > p.mayShow {
		p.mayShow = end
		p.publish()
	}
}

// badAnswers is how often in a row the source must return the same bad data before the fault is blamed on its log
// rather than on a garbled answer.
const badAnswers = 5

// badAnswer handles data that can't be mirrored. The partition fetches it again, and fails if the error stays the same.
// mu is held.
func (p *Pipeline) badAnswer(err error) {
	if text := err.Error(); text != p.badText {
		p.badTries = 0
		p.badText = text
	}
	p.badTries++
	p.ws.Metrics.FetchErrors.WithLabelValues("bad_data").Inc()
	if p.badTries >= badAnswers {
		p.badTries = 0
		p.badText = ""
		p.fail(err)
		return
	}
	p.lastErr = fmt.Sprintf("fetch from the source (answer %d of %d before it FAILS): %v", p.badTries, badAnswers, err)
	d := fault.Pause(p.badTries-1, fault.PauseMin, fault.PauseMax)
	p.slog.Warn("the source's answer can't be mirrored; it is asked again", "err", err, "in", d)
	p.sourceWait = time.Now().Add(d)
}

// advanceEvery bounds how often a moving log start of the source is written to
// the ledger.
const advanceEvery = time.Second

// doubtEnd handles an answer that says the source doesn't have the fetch offset. If that was the end of a window, the
// next fetch tries the end of the log. mu is held.
func (p *Pipeline) doubtEnd(a *Question) {
	if p.txns.window != nil {
		p.setWindow(nil)
		p.drainThen(func() {}) // queued records may belong to a transaction that has lost its marker
		return
	}
	p.ask(a)
}

// ask has the owner examine the source's objection to the end of the log. Queued batches might be
// cut, so they are dropped first. mu is held.
func (p *Pipeline) ask(a *Question) {
	p.drainThen(func() {
		p.todo.question = a
		p.wake()
	})
}

// drainThen runs f if nothing is queued or in flight. Otherwise it only drops the queue. The next fetch then waits for
// the write in flight, and gets the same answer again. mu is held.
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
	p.sourceWait = time.Now().Add(fault.Pause(p.sourceTry, fault.PauseMin, fault.PauseMax))
	p.sourceTry++
}

// leftOut backs off after an answer that omits the partition although it had room. An immediate retry would get the
// same answer.
func (p *Pipeline) leftOut(token uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.token != token || !p.flowing {
		return
	}
	p.ws.Metrics.FetchErrors.WithLabelValues(fault.Code(kconn.ErrNonsense)).Inc()
	p.lastErr = "fetch from the source: its broker's answer leaves the partition out"
	p.report()
	p.backOff()
}

// fetchFailed handles a partition's error code, and reports whether the source's metadata is out of date.
func (p *Pipeline) fetchFailed(token uint64, code int16) (stale bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.token != token || !p.flowing {
		return false
	}
	err := kerr.ErrorForCode(code)
	p.ws.Metrics.FetchErrors.WithLabelValues(fault.Code(err)).Inc()
	p.lastErr = fmt.Sprintf("fetch from the source: %v", err)
	p.report()
	switch {
	case code == kerr.OffsetOutOfRange.Code:
		p.doubtEnd(&Question{Kind: OutOfRange})
	case staleMetadata(code):
		p.backOff()
		return true
	case unknownTopic(code):
		// The next metadata tells the owner whether the topic was deleted or created again.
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
