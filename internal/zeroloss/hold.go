package zeroloss

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
)

// Need is what must be copied before a client may get one partition's part of a response. The instance that copies a partition, its owner,
// reports its progress as marks in the journal, a topic on the destination whose entries are numbered by position. All records below a
// mark's Safe are copied, and all transactions below its Stable have their markers copied too.
type Need struct {
	partkey.Key          // Topic is empty if the answer has only the id
	ID          [16]byte // as clients see it
	// Safe and Stable are the least marks that cover it.
	Safe, Stable int64
	// End is where the answer says that the source's log has ended at some time since the request, or -1.
	End int64
	// Since is the position that the front had read when the request came.
	Since int64
	// Timeout is how long the answer may wait without being offered again, or 0 if that is short.
	Timeout time.Duration
	// Asked is set if the client wants to know the log's end. That must cover all that any front had shown by this time.
	Asked time.Time
	// Blind says that the answer acknowledges records without their offset.
	Blind bool
	// Unsure says that the answer doesn't tell whether its transactions have ended. They may stay open for long, so instead of
	// Stable it is enough that the copy has all that the source had after the answer.
	Unsure bool
	// Ask gets the position of the entry that asks the owner about the partition. It is nil unless the need is [Doubtful] or Unsure.
	Ask *atomic.Int64
}

// Doubtful reports whether the marks may be about other records than the response. That is so if the response shows a shorter log than a
// mark from before the request. The source has then responded to a retry, has lost records, or has a new topic of that name. Only the owner
// can tell, by comparing its copy with the source.
func (s *State) Doubtful(n *Need) bool {
	p := s.Part(n.Key)
	if n.Blind {
		return true // The response has no offset that could be compared with the marks.
	}
	sourceHadLess := n.End >= 0 && n.End < p.Safe
	// Moved is the position at which Safe last rose. A mark from after the request may simply be ahead of the response.
	markIsOlder := p.Moved <= n.Since
	return sourceHadLess && markIsOlder
}

// Meets reports whether the destination has what an answer tells of.
func (s *State) Meets(n *Need) bool {
	p := s.Part(n.Key)
	compared := s.Compared(n.Key, n.Ask)
	if n.Unsure {
		// A transaction may stay open for long. So instead of its marker, it is enough that the copy has all that the source had after the
		// response.
		return p.Safe >= n.Safe && (p.Stable >= n.Stable || compared)
	}

	switch {
	case p.Safe < n.Safe || p.Stable < n.Stable:
		return false // The copy has not come far enough.
	case compared:
		return true // The owner has compared its copy with the source since the ask, so the marks are about these records.
	case n.Ask != nil:
		return false // The owner has been asked, and its comparison is still to come.
	}
	return !s.Doubtful(n)
}

// Compared reports whether a partition's copy has reached an end that the source had after an ask, which may be nil.
func (s *State) Compared(k partkey.Key, ask *atomic.Int64) bool {
	return ask != nil && ask.Load() > 0 && s.Part(k).Upto >= ask.Load()
}

// Front is what one front knows. The zero_loss settings are called terms. The journal has those in force. The promise repeats them in the
// source's ledger, for a front that can't read the journal. A front's word is its own report in the journal, which says how far it has
// read, and thus what it holds.
type Front struct {
	ID, Process string
	Journal     *State   // as far as it has read; empty if it has not
	Promise     *Promise // nil if the source's ledger has none
	Lift        Lift     // by that ledger
	Acks0       []Acks0  // as in [Word]
}

// Vouched reports whether the journal has this process's word, so that others wait for it to catch on.
func (f Front) Vouched() bool {
	w := f.Journal.Fronts[f.ID]
	return w != nil && w.Process == f.Process
}

// goesByJournal reports whether the front may release what the promise covers, if the journal doesn't ask to hold it, as for a partition
// that must catch up first. It may if the journal has terms and this process's word, because such a partition then counts as protected only
// once this front has confirmed that it holds it again.
func (f Front) goesByJournal() bool { return !f.Journal.Terms.None() && f.Vouched() }

// Holds reports whether the front must hold a partition's answers until they are safe.
//
// A front that nobody waits for must not rely on the journal's exceptions, because it might never hear of their end.
func (f Front) Holds(k partkey.Key) bool {
	s := f.Journal
	// f.Lift has the lifts that were ordered, and Ended those that are over, so After means that the hold is lifted now.
	inForce := s.Covers(k.Topic) && !f.Lift.After(s.Ended)
	holdBegun := s.From > 0 // It begins when the first partition has caught up.
	if inForce && holdBegun && !s.Part(k).Behind {
		return true // The journal protects the topic, its hold has begun, and the partition doesn't have to catch up first.
	}
	if f.goesByJournal() {
		return false
	}
	// Otherwise the front goes by the promise, unless the hold is lifted. Without this, a front that starts while the destination is away
	// would acknowledge records that are not copied (Z5).
	return f.Promise.Covers(k.Topic) && !f.Lift.After(f.Promise.Ended)
}

// End is where a partition's log ends for readers while its copy lags.
type End struct {
	Safe, Stable int64
	// Known is false if clients may have been told of later offsets, or need not wait at all.
	Known bool
}

// End returns the marks as the log's end for consumers. They count as Known only if no front can have shown a later offset without reading
// further in the journal, because a log's end must never go back (Z17).
func (f Front) End(k partkey.Key) End {
	s := f.Journal
	p := s.Part(k)

	held := s.Covers(k.Topic) && f.Holds(k) && !p.Behind
	// The copy has reached an end that the source had after the position Upto, which is 0 if it never has. s.Need and p.Need are the
	// positions at which a front last began to hold. With a lower Upto, the copy may lack what that front had released before.
	compared := p.Upto >= max(s.Need, p.Need, 1)
	// A new owner's marks begin at 0, and clients may have seen the higher ones of an earlier owner (MostSafe, MostStable).
	highest := p.Safe >= p.MostSafe && p.Stable >= p.MostStable
	known := held && compared && highest
	for _, w := range s.Fronts {
		// A front may show offsets beyond the marks if it runs without zero_loss (Loose). It also may until it has confirmed the position
		// at which the hold began (From).
		known = known && !w.Loose && w.Seen >= max(s.From, p.From)
	}
	return End{p.Safe, p.Stable, known}
}

// GoesOn reports whether the front may lift the hold by itself.
func (f Front) GoesOn() bool {
	if f.Promise == nil {
		return false
	}
	for _, t := range f.Promise.Terms {
		if !t.GoOn {
			return false
		}
	}
	return f.Journal.Terms.None() || f.Journal.Terms.GoOn
}

// Word returns the word that the front has to write to the journal now, if any. released has the offsets that it has let pass before they
// were copied. final identifies the failover that the front has followed, and is 0 if there is none.
func (f Front) Word(released Offsets, final int64, knows []string) (w Word, due bool) {
	s, was := f.Journal, f.Journal.Fronts[f.ID]
	if f.Vouched() && !f.hasNews(was, final) {
		return w, false // The journal has this process's word, and that is up to date.
	}

	w = Word{Front: f.ID, Process: f.Process, Seen: s.At, Lift: f.Lift, Acks0: f.Acks0}
	owed := Offsets{}
	for topic, parts := range released {
		for n, offset := range parts {
			owed.Raise(partkey.Of(topic, n), offset)
			w.Owes = w.Owes || offset > s.Part(partkey.Of(topic, n)).Stable
		}
	}
	if final > 0 {
		w.Final = final
		w.Released = owed
		w.Knows = knows
	}
	return w, true
}

// hasNews reports whether the front has something to say that its last word lacks.
func (f Front) hasNews(was *Word, final int64) bool {
	switch {
	case was.Seen < f.Journal.Changed:
		return true // The journal has asked fronts to hold more since the last word. That counts as protected only once all confirm it.
	case f.Lift.After(was.Lift):
		return true // The front has learned of another lift, of which the destination must know in case the source is lost.
	case final > was.Final:
		return true // The front has followed a failover, whose report needs to know what the front has released.
	}
	return !slices.Equal(was.Acks0, f.Acks0) // The list of clients that write with acks=0 has changed.
}

const (
	// LagsAfter is the [Gate].Lag from which readers no longer wait for a copy.
	LagsAfter = time.Second
)

// Gate decides for a front which answers may pass. Its methods don't block, and are safe for concurrent use.
type Gate interface {
	// Active reports whether any answer may have to wait.
	Active() bool
	// Position is for [Need].Since.
	Position() int64
	// Passes reports whether a client may be told. The gate may change n, and must get the same one again.
	Passes(n *Need) bool
	// Lag returns for how long the copy of a need's partition is known to have stood still.
	Lag(n *Need) time.Duration
	// Stalled reports whether writes to a partition with a lag of [timing.StandsAfter] are to be refused. It is cheap.
	Stalled() bool
	// Grace returns for how much longer no write is to fail, because the other cluster has just come back.
	Grace() time.Duration
	// End returns that of a need's partition. Answers are offered again when it may have become known.
	End(n *Need) End
	// SawAcks0 hears that a client writes to a need's topic with acks=0.
	SawAcks0(client string, n *Need)
	// Overdue returns the appended batches that their producers may take for failed.
	Overdue() *overdue.Table
}
