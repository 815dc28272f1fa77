package pipeline

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// Needs is what a pipeline waits for. Asking changes nothing: a need stays until it is met, or until the pipeline
// halts. So the owner can simply ask again after an error.
type Needs struct {
	// Err says that the pipeline can't go on, and that the partition must fail. Nothing is fetched or sent meanwhile.
	// The owner starts it again after a while, unless the error was made by [fault.ForGood].
	Err error
	// Doubt is why the pipeline has halted by itself since the last Start. It is zero if it has not.
	Doubt Doubt
	// Chore, unless nil, is I/O that the pipeline can do itself but has no goroutine for, such as writing the spool.
	// The owner runs it when it has nothing more urgent to do.
	Chore func(context.Context) error

	// The others are set only while the pipeline flows.

	// Inspect is what another writer has put into a compacted log. Nothing is sent until it is [Done].Inspected.
	Inspect *Stretch
	// Prepare says that the record has a shadow, and that nothing is fetched for it until [Done].Prepared.
	Prepare bool
	// Switch says that the shadow may be far enough to replace the log that readers see. No write is in flight.
	Switch bool
	// Question must be put to the source, and nothing is fetched until it is [Done].Answered. Nothing is queued or in
	// flight, so the tail stands still.
	Question *Question
	// Epoch begins with the next batch, which waits until the record's chain has it.
	Epoch *Epoch
	// LogStart, unless 0, is the offset to which the record's log start should move.
	LogStart int64
}

// Doubt says that the destination's log may not end where the pipeline thinks.
type Doubt struct {
	Why   string // a short word, for metrics
	Force bool   // a new generation is needed even if the log turns out to be unchanged
	// HasCut says that the source has a batch at Cut which overlaps the log, so the log must be cut there.
	HasCut bool
	Cut    int64
}

// Epoch is a leader epoch of the source, and its first offset.
type Epoch struct {
	Epoch int32
	Start int64
}

// Question is the source's objection to the end of the mirrored log.
type Question struct {
	Kind  QuestionKind
	Epoch int32 // for Diverging
	End   int64 // for Diverging and Unstable
}

// QuestionKind says what has raised a [Question].
type QuestionKind uint8

// These are the kinds of questions.
const (
	Diverging  QuestionKind = iota + 1 // the answer to a Fetch names a diverging epoch and its end
	OutOfRange                         // the answer is OFFSET_OUT_OF_RANGE
	Unstable                           // the last stable offset is below the position, so an ended transaction is open again (H17)
	NewLeader                          // below Fetch v12, a new leader must confirm the last epoch and its end
)

// todo holds those needs that can't be derived from the queue and the record.
type todo struct {
	err      error
	question *Question
	start    int64 // the log start may move up to here
	told     *item // the owner was woken to add this item's epoch to the chain
}

// Needs returns what the pipeline waits for.
func (p *Pipeline) Needs() Needs {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := Needs{Err: p.todo.err, Doubt: p.doubted, Chore: p.spoolJob()}
	if !p.flowing {
		return n
	}
	if p.unexamined != nil {
		n.Chore = p.examine
	}
	n.Inspect = p.suspect
	n.Prepare = p.shadowing() && !p.prepared()
	if p.todo.start > p.log.Start {
		n.LogStart = p.todo.start
	}
	if p.inflight != nil {
		return n
	}
	n.Switch = p.switchDue()
	if len(p.queue) == 0 {
		n.Question = p.todo.question
	} else if head := p.queue[0]; head.epoch != p.log.Chain.Newest() {
		n.Epoch = &Epoch{Epoch: head.epoch, Start: head.base}
	}
	return n
}

// Done is what the owner has done, apart from writing a record. Its zero value only lets the pipeline look at the
// record again.
type Done struct {
	// Inspected is the [Needs].Inspect that holds nothing harmful, or that a recovery has dealt with.
	Inspected *Stretch
	// Prepared is the end of the log that readers see while the shadow is built.
	Prepared *ledger.Tail
	// Compared says that the source still has all that readers see, so [Needs].Switch can wait.
	Compared bool
	// Switched says that the shadow has become the record's log, and that readers may see its tail.
	Switched bool
	// Answered is the question that needs no cut, according to the source's leader of epoch Under.
	Answered *Question
	Under    int32
	// Postponed is the question that should come up again in a second.
	Postponed *Question

	// Cut is where the log was cut. Nothing above it counts as ever shown any more.
	Cut *int64
	// Settled says that all writes of unknown outcome are dead.
	Settled bool
	// Recopy says that the log is copied again, and so has never caught up.
	Recopy bool
	// Stopped says that clients write the log from now on. It implies Settled and DropWindows.
	Stopped bool
	Window  WindowFate
}

// WindowFate says what becomes of the batches that wait for their transactions' markers.
type WindowFate uint8

// These are the fates.
const (
	KeepWindow  WindowFate = iota
	DropWindow             // its records are fetched again
	ParkWindow             // a shadow begins; a stop, which gives the shadow up, still needs the window
	DropWindows            // a parked one goes too
)

// Advance takes what the owner has done, and lets the pipeline go on if it flows.
func (p *Pipeline) Advance(d Done) {
	defer p.kick()
	p.mu.Lock()
	defer p.mu.Unlock()
	if d.Stopped {
		d.Settled = true
		d.Inspected = p.suspect
		d.Window = DropWindows
		p.txns.spool.unused = p.txns.spool.end // no later owner needs them
		p.countUnexamined()
	}
	p.logChanged(d)
	if d.Inspected == p.suspect {
		p.suspect = nil
	}
	if d.Compared {
		p.compared = time.Now()
	}
	switch q := p.todo.question; {
	case q == nil:
	case q == d.Postponed:
		p.todo.question = nil
		p.sourceWait = time.Now().Add(advanceEvery)
	case q == d.Answered && q.Kind == NewLeader:
		p.todo.question = nil
		p.asked = d.Under // a newer leader is asked again
	case q == d.Answered:
		p.todo.question = nil
		p.sourceWait = time.Now().Add(fault.PauseMin) // the next fetch may get the same answer
	}
	if d.Prepared != nil {
		p.shown = *d.Prepared
	}
	// A compacted partition is rebuilt in a second log, the shadow. When that begins (Prepared), publish tells readers where the old log
	// ends. When the shadow has replaced it (Switched), they are told the new end. A halted pipeline tells that when it is started.
	if d.Prepared != nil || (d.Switched && p.flowing) {
		p.publish()
	}
	if p.flowing {
		p.advance()
	}
}

// logChanged forgets what d has made untrue. mu is held.
func (p *Pipeline) logChanged(d Done) {
	if d.Cut != nil {
		p.mayShow = *d.Cut
	}
	if d.Settled {
		p.unsure = -1
		p.disowned = false
	}
	if d.Recopy {
		p.caught = time.Time{}
		p.standing.recopies = true
	}
	switch d.Window {
	case KeepWindow:
	case DropWindow:
		p.setWindow(nil)
	case ParkWindow:
		p.park()
	case DropWindows:
		p.dropWindows()
	}
}

// Fail sets [Needs].Err. The owner clears it with nil once it has acted on it.
func (p *Pipeline) Fail(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.todo.err = err
	if err != nil {
		p.wake()
	}
}

// fail is Fail for the pipeline's own errors. mu is held.
func (p *Pipeline) fail(err error) {
	p.todo.err = err
	p.wake()
}
