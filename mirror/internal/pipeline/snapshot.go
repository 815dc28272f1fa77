package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/status/exposure"
)

// Snapshot is a copy of one partition's mirroring state at one moment, such as its offsets, queued bytes and last error. Other goroutines
// use it for the status and for decisions about the partition.
type Snapshot struct {
	Stats
	Running  bool
	Queued   int  // the bytes that wait to be written
	Busy     bool // a batch is queued or in flight
	InFlight bool
	Limited  bool // the rate limit has lately delayed the partition
	Distant  bool // the network latency to the destination limits the throughput
	// WhyNotMerged says why many small batches are written one by one, instead of being merged into larger ones. It is "" if that is not
	// the case.
	WhyNotMerged string
	CheckingEnd  bool   // the end of the copy has yet to be checked against the source
	Error        string // the last error; empty after a success

	TCPWindow tcpwindow.Window // the TCP window of the source's broker, if that window limits the throughput

	Expected int64        // the base offset that the broker should give the next batch
	Tail     destlog.Tail // the end of the log as the destination has acknowledged it; zero before the first Start
	// FetchedEnd is the source offset below which all committed records have been fetched. A failover can append those records from memory
	// or from the spool, even if the source is unreachable.
	FetchedEnd int64
	// DurableEnd is the source offset below which all committed records are in the destination's log or in the spool, and so outlive the
	// process.
	DurableEnd int64
	// MaxVisible is an offset above which no client has read a record from the copy. Its first value is the source's end offset, so it is
	// -1 until the source has responded.
	MaxVisible int64
	// VisibleTail is set while a compacted partition is written a second time. It is the end of the first copy, which clients still read.
	// Its field Known is false until the partition's goroutine has given that end to [Pipeline.Advance].
	VisibleTail     ledger.Tail
	SourceDrainedAt time.Time // when the source last had no further records for this log, or zero
	// DurableAsOf says how recent the durable copy is: every record that the source had at that time is below DurableEnd. It is never later
	// than SourceDrainedAt. It is earlier while a transaction is open, because the committed records behind that transaction are fetched,
	// but are only in memory.
	DurableAsOf time.Time
	// Uninspected is a range of a compacted log that somebody other than the mirror has written. It has yet to be checked for records that
	// compaction could keep in place of mirrored ones ([Needs].Inspect).
	Uninspected *ForeignRange
	Foreign     *ForeignRange // Foreign is the newest range of offsets that somebody other than the mirror has written, or nil.

	// PassedStart is the highest offset that was given to [Pipeline.AllowStart]. AllowedStart is the offset up to which the copy's log
	// start offset may rise now. It also depends on the source's log start offset, and on [Pipeline.KeepBelow].
	PassedStart, AllowedStart int64

	Stall     *ledger.TxnStall // nil unless a transaction on the source has been open for long
	TxnBuffer TxnBufferState
}

// TxnBufferState describes, at one moment, a partition's transaction buffer, in which fetched batches wait for their transactions' markers.
// It says whether the buffer exists, is complete or is full, and how much of it is in the spool.
type TxnBufferState struct {
	Open  bool // the partition has a transaction buffer
	Whole bool // the buffer has tracked every open transaction from its first record on
	// Drained says that the buffer is Whole, that its records are all written to the destination, and that no transaction is open after
	// them.
	Drained  bool
	Full     bool  // the buffer has no more memory
	Spooled  int64 // the buffer's bytes that are in the spool
	SpoolErr error // why the spool can't be written now
}

// Stats are the statistics of one partition's mirroring: the source's latest known offsets, the times of the last fetch and append, and the
// amounts copied.
type Stats struct {
	SourceStart, SourceEnd int64     // the source's log start and last stable offset; -1 if unknown
	SourceHigh             int64     // the source's high watermark in the last response; -1 if unknown
	HighMoved              time.Time // when a response first contained the value of SourceHigh
	CaughtUp               time.Time // when the lag was last 0; initially the time of the pipeline's creation
	LastFetch, LastAppend  time.Time
	Bytes, Records         int64 // the totals appended to the destination
	Verified               int32 // the leader epoch under which the source last accepted the fetch offset, or -1
}

// Snapshot describes the pipeline.
func (p *Pipeline) Snapshot() Snapshot {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.snapshot()
}

func (p *Pipeline) snapshot() Snapshot {
	p.applyConfirmation()
	w := p.txns.buffer
	s := Snapshot{
		Stats:           p.stats,
		Running:         p.running,
		Queued:          p.queued + p.gathered.Size(),
		Busy:            len(p.queue) > 0 || p.inflight != nil,
		InFlight:        p.inflight != nil,
		CheckingEnd:     p.todo.endCheck != nil,
		Error:           p.lastErr,
		Expected:        p.expected,
		Tail:            p.tail,
		FetchedEnd:      p.fetchedEnd(),
		DurableEnd:      max(p.tail.Position, min(w.SpooledEnd(), p.fetchedEnd())),
		MaxVisible:      p.maxVisible,
		SourceDrainedAt: p.caughtUpAt,
		Uninspected:     p.uninspected,
		Foreign:         p.foreign,
		PassedStart:     p.start.allowed,
		AllowedStart:    p.allowedStart(),
		Stall:           p.stallStatus(),
		Limited:         p.limited(time.Now()),
		WhyNotMerged:    p.whyNotMerged(),
		Distant:         p.limitedByDistance(),
		TxnBuffer:       TxnBufferState{SpoolErr: p.spoolErr()},
	}
	s.DurableAsOf = p.exposure.SafeTime(s.DurableEnd)
	if s.SourceDrainedAt.Before(s.DurableAsOf) {
		s.DurableAsOf = s.SourceDrainedAt
	}
	// The status warns that the source's TCP window slows the mirror down, but only if fetching lags while the destination keeps up. The
	// destination keeps up if no batch waits to be written. While the partition is fetched over several connections, it is enough that the
	// write queue is less than half full.
	behind := p.running && p.walk.Position < p.stats.SourceEnd
	destKeepsUp := !s.Busy || (p.fetchesRanges && p.queued < maxRangeQueueBytes/2)
	if behind && destKeepsUp {
		s.TCPWindow = p.ws.linkTo(laneKey{broker: p.src.Broker, level: p.Priority()}).limitingTCPWindow(time.Now())
	}
	if p.rebuilding() && p.visibleTailKnown() {
		s.VisibleTail = p.visibleTail
	}
	if w != nil {
		s.TxnBuffer.Open = true
		s.TxnBuffer.Whole = w.HasAllMarkers()
		s.TxnBuffer.Full = w.Full()
		s.TxnBuffer.Drained = p.txns.parked == nil && w.Drained(p.tail.Position)
		_, s.TxnBuffer.Spooled = w.Spooled()
	}
	return s
}

// Measure calls f with a snapshot, and with the meter that estimates what a failover would lose. f must not call the pipeline.
func (p *Pipeline) Measure(f func(Snapshot, *exposure.Meter)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(p.snapshot(), &p.exposure)
}

// WriteHistory returns what the pipeline knows about its past writes. After an error, that shows where to begin reading the destination's
// log to find its last batch. The result's field Known, which says whether Tail can be trusted, is left to the caller. Only the caller
// knows whether it has written to the log itself since the last Start.
func (p *Pipeline) WriteHistory() destlog.WriteHistory {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := destlog.WriteHistory{
		Tail:       p.tail,
		Recent:     p.recent.list(),
		Unsure:     p.firstUnsure,
		NoResponse: p.firstUnsure >= 0 && !p.unsureInvalid,
	}
	if p.uninspected != nil {
		m.UninspectedFrom = p.uninspected.From
	}
	return m
}

// SetError replaces the error that the status shows. If pinned is true, [Pipeline.ReportError] can't overwrite the error until
// [Pipeline.Halt] is called.
func (p *Pipeline) SetError(text string, pinned bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastErr = text
	p.pinned = pinned
	p.publishStatus()
}

// ReportError shows a transient error in the status.
func (p *Pipeline) ReportError(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.pinned {
		p.lastErr = err.Error()
	}
	p.publishStatus()
}

// publishStatus publishes the offsets and the error that are shown when the partition is described. mu is held.
func (p *Pipeline) publishStatus() {
	if p.confirmation != nil {
		p.activate()
	}
	if p.live == nil {
		return
	}
	p.live.SetStatus(ledger.PartitionStatus{
		SourceStart: p.stats.SourceStart, SourceEnd: p.stats.SourceEnd, SourceEpoch: p.src.Epoch, Position: p.tail.Position,
		Error: p.lastErr, Held: p.stallStatus(),
	})
}
