package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/status/exposure"
)

// Snapshot is a pipeline at one moment.
type Snapshot struct {
	Stats
	Flowing  bool
	Queued   int  // the bytes that wait to be written
	Busy     bool // something is queued or in flight
	InFlight bool
	Limited  bool   // the limit in bytes per second has lately held it back
	Distant  bool   // the way to the destination limits it
	Singly   string // why a long queue of small batches is not merged, or ""
	Asking   bool   // the source has objected to the end of the log
	Error    string // the last one; empty after a success

	TCPWindow tcpwindow.Window // of the source's broker, if that limits it

	Expected int64        // the physical offset that the next batch should get
	Tail     destlog.Tail // as the destination has confirmed it; zero before the first Start
	// InHand is the source offset below which a stop would keep everything that has committed, without asking the source.
	InHand int64
	// Kept is the source offset below which all that has committed is written or spooled, and so outlives the process.
	Kept int64
	// MayShow is an offset above which no reader has seen a record. It is -1 until the source was asked.
	MayShow int64
	// Shown is the end of the log that readers see while a shadow is built. It is not Known before [Done].Prepared.
	Shown  ledger.Tail
	Caught time.Time // when the source last had nothing more for this log, or zero
	// Vouched is Caught, or an earlier time if records that the source had then lie above Kept. The source has nothing more to give
	// while a transaction is open, although the committed records behind it are only in memory.
	Vouched time.Time
	Suspect *Stretch // see [Needs].Inspect
	Foreign *Stretch // the newest stretch that another writer has filled, or nil

	// PassedStart is the highest log start that [Pipeline.PassStart] has let through, and AllowedStart the offset up to
	// which the log start may move now.
	PassedStart, AllowedStart int64

	Held   *ledger.TxnStall // nil unless a transaction on the source has been open for long
	Window WindowState
}

// WindowState describes the batches that wait for their transactions' markers.
type WindowState struct {
	Open     bool  // there is a window
	Whole    bool  // it knows every open transaction from its first record on
	Drained  bool  // it is whole, the log has all of it, and no transaction is open at its end
	Full     bool  // it has no more memory
	Spooled  int64 // bytes
	SpoolErr error // why the spool takes nothing now
}

// Stats are what a pipeline has heard and done.
type Stats struct {
	SourceStart, SourceEnd int64     // the source's log start and last stable offset; -1 if unknown
	SourceHigh             int64     // the high watermark that was heard last; -1 if unknown
	HighMoved              time.Time // when an answer first named that one
	CaughtUp               time.Time // when the lag was last 0; it begins with the pipeline's creation
	LastFetch, LastAppend  time.Time
	Bytes, Records         int64 // appended
	Verified               int32 // the leader epoch under which the source last accepted the fetch offset, or -1
}

// Snapshot describes the pipeline.
func (p *Pipeline) Snapshot() Snapshot {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.snapshot()
}

func (p *Pipeline) snapshot() Snapshot {
	p.takeProof()
	w := p.txns.window
	s := Snapshot{
		Stats:        p.stats,
		Flowing:      p.flowing,
		Queued:       p.queued + p.gathered.Size(),
		Busy:         len(p.queue) > 0 || p.inflight != nil,
		InFlight:     p.inflight != nil,
		Asking:       p.todo.question != nil,
		Error:        p.lastErr,
		Expected:     p.expected,
		Tail:         p.tail,
		InHand:       p.inHand(),
		Kept:         max(p.tail.Position, min(w.SpooledEnd(), p.inHand())),
		MayShow:      p.mayShow,
		Caught:       p.caught,
		Suspect:      p.suspect,
		Foreign:      p.foreign,
		PassedStart:  p.start.passed,
		AllowedStart: p.allowedStart(),
		Held:         p.heldStatus(),
		Limited:      p.limited(time.Now()),
		Singly:       p.singly(),
		Distant:      p.distant(),
		Window:       WindowState{SpoolErr: p.spoolErr()},
	}
	s.Vouched = p.exposure.Safe(s.Kept)
	if s.Caught.Before(s.Vouched) {
		s.Vouched = s.Caught
	}
	// Status blames the TCP window towards the source only if the fetches lag although the destination keeps up. It keeps up if nothing
	// waits to be written. While the partition is fetched over several connections (ranged), a queue below half its limit counts too.
	behind := p.flowing && p.walk.Position < p.stats.SourceEnd
	destKeepsUp := !s.Busy || (p.ranged && p.queued < aheadQueue/2)
	if behind && destKeepsUp {
		s.TCPWindow = p.ws.linkTo(laneKey{broker: p.src.Broker, level: p.Priority()}).limit(time.Now())
	}
	if p.shadowing() && p.prepared() {
		s.Shown = p.shown
	}
	if w != nil {
		s.Window.Open = true
		s.Window.Whole = w.Whole()
		s.Window.Full = w.Full()
		s.Window.Drained = p.txns.parked == nil && w.Drained(p.tail.Position)
		_, s.Window.Spooled = w.Spooled()
	}
	return s
}

// Measure calls f with a snapshot, and the meter of what a failover would lose. f must not call the pipeline.
func (p *Pipeline) Measure(f func(Snapshot, *exposure.Meter)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(p.snapshot(), &p.exposure)
}

// Written returns what the pipeline knows of its writes, for reading the log again. It leaves Known to the owner, who
// may have written the log itself since the last Start.
func (p *Pipeline) Written() destlog.Written {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := destlog.Written{Tail: p.tail, Recent: p.recent.list(), Unsure: p.unsure, Unanswered: p.unsure >= 0 && !p.disowned}
	if p.suspect != nil {
		m.Below = p.suspect.From
	}
	return m
}

// SetError replaces the error that status shows. A pinned one outlasts every [Pipeline.Note] until the next Halt.
func (p *Pipeline) SetError(text string, pinned bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastErr = text
	p.pinned = pinned
	p.report()
}

// Note shows a passing error in the status.
func (p *Pipeline) Note(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.pinned {
		p.lastErr = err.Error()
	}
	p.report()
}

// report publishes the numbers that describe shows. mu is held.
func (p *Pipeline) report() {
	if p.voucher != nil {
		p.rouse()
	}
	if p.live == nil {
		return
	}
	p.live.SetStatus(ledger.PartitionStatus{
		SourceStart: p.stats.SourceStart, SourceEnd: p.stats.SourceEnd, SourceEpoch: p.src.Epoch, Position: p.tail.Position,
		Error: p.lastErr, Held: p.heldStatus(),
	})
}
