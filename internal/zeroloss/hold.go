package zeroloss

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
)

// Need is the condition for releasing one partition's part of a held response: the offsets up to which the partition must be copied to the
// destination. A front compares the Need with the copy's reported progress before the client gets the response.
type Need struct {
	partkey.Key          // Topic is empty if the response has only the topic id
	ID          [16]byte // the topic id that clients see
	// Safe is the offset below which all records must be copied. Stable is the offset below which all transactions must have their commit
	// or abort markers copied too.
	Safe, Stable int64
	// End is an end offset of the source's log, as the response shows it. The log has had this end at some time since the request. End is
	// -1 if the response shows no end offset.
	End int64
	// Since is how far the front had read the zero-loss journal when the request arrived.
	Since int64
	// Timeout is how long the response may wait without being checked again, or 0 if that time is short.
	Timeout time.Duration
	// Asked is set to a time if the client has requested the log's end offset. The offset that the client gets must include all records
	// that any front had shown by that time.
	Asked time.Time
	// Blind says that the response acknowledges records without giving their offset.
	Blind bool
	// Unsure says that the response doesn't show whether the transactions of its records have ended. A transaction may stay open for a long
	// time, so the response need not wait for Stable. It is also enough if the copy reaches an end offset that was read from the source
	// after the response.
	Unsure bool
	// Ask receives the position of the journal entry that requests a new comparison of the copy with the source. Ask is nil unless Unsure
	// is set or [State.NeedsComparison] is true.
	Ask *atomic.Int64
}

// NeedsComparison reports whether the progress in the journal may be about other records than those of the response. That is the case if
// the response shows an end offset below what was already reported as copied before the request. The source has then responded to a retry,
// has lost records, or has a new topic of the same name. Only the instance that mirrors the partition can find out which, by comparing its
// copy with the source.
func (s *State) NeedsComparison(n *Need) bool {
	p := s.Part(n.Key)
	if n.Blind {
		return true // The response has no offset that could be compared with the copy's progress.
	}
	sourceHadLess := n.End >= 0 && n.End < p.Safe
	// Progress that was reported after the request arrived is no reason for doubt, because it may simply be newer than the response.
	progressIsOlder := p.SafeChangedAt <= n.Since
	return sourceHadLess && progressIsOlder
}

// Satisfies reports whether the destination has all records that a response acknowledges or shows, as described by n.
func (s *State) Satisfies(n *Need) bool {
	p := s.Part(n.Key)
	compared := s.Compared(n.Key, n.Ask)
	if n.Unsure {
		// A transaction may stay open for a long time. So its marker need not be copied, if the copy has reached an end offset that the
		// source had after the response.
		return p.Safe >= n.Safe && (p.Stable >= n.Stable || compared)
	}

	switch {
	case p.Safe < n.Safe || p.Stable < n.Stable:
		return false // The copy has not come far enough.
	case compared:
		// The copy has been compared with the source as requested, so the reported progress is about the response's records.
		return true
	case n.Ask != nil:
		return false // A comparison of the copy with the source has been requested, and is not finished yet.
	}
	return !s.NeedsComparison(n)
}

// Compared reports whether a partition's copy has reached an end offset that the source had after a comparison was requested. requestedAt
// has the journal position of that request, and may be nil.
func (s *State) Compared(k partkey.Key, requestedAt *atomic.Int64) bool {
	return requestedAt != nil && requestedAt.Load() > 0 && s.Part(k).ComparedAt >= requestedAt.Load()
}

// FrontState is the data from which one front decides whether to hold a response until its records are copied. It combines the zero_loss
// settings and the lifts in the source's ledger with the content of the zero-loss journal, the topic on the destination that reports each
// copy's progress.
type FrontState struct {
	ID, Process    string
	Journal        *State          // as far as the front has read the journal; empty if it has read nothing
	LedgerSettings *LedgerSettings // the zero_loss settings in the source's ledger, or nil
	Lift           Lift            // the lifts in the source's ledger
	Acks0          []Acks0Client   // the clients that have recently written through this front with acks=0
}

// HasReported reports whether the journal contains a status from the front's current process. If so, other instances count a partition as
// protected only after this front has confirmed that it holds the partition.
func (f FrontState) HasReported() bool {
	w := f.Journal.Fronts[f.ID]
	return w != nil && w.Process == f.Process
}

// followsJournal reports whether the front decides by the journal alone, and ignores the settings in the source's ledger. The front may
// then release responses that the journal exempts from the hold, as for a partition that must catch up first.
//
// This requires that the journal has zero_loss settings and a status from this process. An exempt partition then counts as protected only
// after this front has confirmed that it holds the partition again.
func (f FrontState) followsJournal() bool { return !f.Journal.Settings.None() && f.HasReported() }

// Holds reports whether the front must hold a partition's responses until their records are copied.
//
// The journal may exempt a partition from the hold, for example while its copy catches up. A front may use such an exemption only after it
// has written its status to the journal. Otherwise no instance would wait for the front to confirm the exemption's end, which the front
// might never read.
func (f FrontState) Holds(k partkey.Key) bool {
	s := f.Journal
	// f.Lift counts the lifts that were ordered, and s.EndedLifts those that have ended. If f.Lift is ahead, the hold is lifted now.
	inForce := s.Covers(k.Topic) && !f.Lift.After(s.EndedLifts)
	holdBegun := s.HoldFrom > 0 // The hold begins when the first partition has caught up.
	if inForce && holdBegun && !s.Part(k).Behind {
		return true // The journal protects the topic, its hold has begun, and the partition doesn't have to catch up first.
	}
	if f.followsJournal() {
		return false
	}
	// Otherwise the front follows the settings in the source's ledger, unless the hold is lifted. Without this rule, a front that starts
	// while the destination is unreachable would acknowledge records that are not copied (Z5).
	return f.LedgerSettings.Covers(k.Topic) && !f.Lift.After(f.LedgerSettings.EndedLifts)
}

// VisibleEnd is the high watermark and the last stable offset that a front shows to consumers while a partition's copy lags behind the
// source. The front shows them in place of the broker's offsets, so that consumers see only what both clusters have.
type VisibleEnd struct {
	Safe, Stable int64
	// Known is false if the offsets must not be shown as the log's end: clients may already have seen higher offsets, or the partition is
	// not held at all.
	Known bool
}

// End returns the offsets up to which a partition is copied. Consumers are shown these offsets as the log's end, which must never go back
// (Z17). So the result is Known only if no front can have shown a higher offset. End doesn't consider fronts that have read more of the
// journal than this one.
func (f FrontState) End(k partkey.Key) VisibleEnd {
	s := f.Journal
	p := s.Part(k)

	held := s.Covers(k.Topic) && f.Holds(k) && !p.Behind
	// The copy must have caught up with the source after a front last began to hold the partition (CatchUpAfter). Otherwise the copy may
	// lack records that this front had released before. ComparedAt is 0 if the copy has never caught up.
	compared := p.ComparedAt >= max(s.CatchUpAfter, p.CatchUpAfter, 1)
	// When another instance takes the partition over, Safe and Stable start again at 0. Clients may have seen the higher offsets that the
	// previous instance had reported (MaxSafe, MaxStable).
	highest := p.Safe >= p.MaxSafe && p.Stable >= p.MaxStable
	known := held && compared && highest
	for _, w := range s.Fronts {
		// A front may show offsets beyond the copy if it runs without zero_loss, or if it has not yet confirmed the journal position at
		// which the hold began (HoldFrom).
		known = known && !w.WithoutKey && w.Seen >= max(s.HoldFrom, p.HoldFrom)
	}
	return VisibleEnd{p.Safe, p.Stable, known}
}

// MayLiftHold reports whether the setting go_on allows the front to lift the hold by itself.
func (f FrontState) MayLiftHold() bool {
	if f.LedgerSettings == nil {
		return false
	}
	for _, t := range f.LedgerSettings.Settings {
		if !t.GoOn {
			return false
		}
	}
	return f.Journal.Settings.None() || f.Journal.Settings.GoOn
}

// DueStatus returns the status that the front must write to the journal now, and whether a write is needed. released has the offsets that
// the front has released before they were copied. failoverClaim identifies the `switch --lost` that the front has followed, and is 0 if
// there is none.
func (f FrontState) DueStatus(released Offsets, failoverClaim int64, knownFronts []string) (w FrontStatus, due bool) {
	s, was := f.Journal, f.Journal.Fronts[f.ID]
	if f.HasReported() && !f.statusOutdated(was, failoverClaim) {
		return w, false // The journal already has an up-to-date status from this process.
	}

	w = FrontStatus{Front: f.ID, Process: f.Process, Seen: s.At, Lift: f.Lift, Acks0: f.Acks0}
	owed := Offsets{}
	for topic, parts := range released {
		for n, offset := range parts {
			owed.Raise(partkey.Of(topic, n), offset)
			w.ReleasedUncopied = w.ReleasedUncopied || offset > s.Part(partkey.Of(topic, n)).Stable
		}
	}
	if failoverClaim > 0 {
		w.FailoverClaim = failoverClaim
		w.Released = owed
		w.KnownFronts = knownFronts
	}
	return w, true
}

// statusOutdated reports whether the front has something to report that its last status, was, doesn't contain.
func (f FrontState) statusOutdated(was *FrontStatus, failoverClaim int64) bool {
	switch {
	case was.Seen < f.Journal.HoldExtendedAt:
		// Since the last status, the journal has required fronts to hold more partitions. These count as protected only once all fronts
		// have confirmed that.
		return true
	case f.Lift.After(was.Lift):
		return true // The front has read a new lift. The lift must be stored on the destination too, in case the source is lost.
	case failoverClaim > was.FailoverClaim:
		return true // The front has followed a failover. The failover's report needs the offsets that the front has released.
	}
	return !slices.Equal(was.Acks0, f.Acks0) // The list of clients that write with acks=0 has changed.
}

const (
	// LagsAfter is how long a copy may make no progress ([ReleasePolicy].Lag) before consumers' requests no longer wait for it.
	LagsAfter = time.Second
)

// ReleasePolicy decides for a front which responses may be sent to clients now, and which must be held until the other cluster has their
// records. Its methods don't block, and are safe for concurrent use.
type ReleasePolicy = Gate

// Gate is the policy for which responses a front may send under zero_loss, and not a check before a switch. Code calls it [ReleasePolicy].
// The type keeps this name because a released signature of package proxy has it.
type Gate interface {
	// Active reports whether any response may have to wait.
	Active() bool
	// Position returns how far the front has read the zero-loss journal. The caller stores it in [Need].Since.
	Position() int64
	// Passes reports whether the part of a response that n describes may be sent to the client. Passes may change n, so later calls for
	// that part must get the same n.
	Passes(n *Need) bool
	// Lag returns for how long the copy of n's partition is known to have made no progress.
	Lag(n *Need) time.Duration
	// Stalled reports whether the front must refuse writes to partitions whose Lag has reached [timing.RefuseWritesLag]. The call is cheap.
	Stalled() bool
	// Grace returns for how much longer the front must fail no write, because the other cluster has only just become reachable again.
	Grace() time.Duration
	// End returns the end offsets that consumers may be shown for n's partition. If they are not known yet, held responses are checked
	// again when that may have changed.
	End(n *Need) VisibleEnd
	// SawAcks0 records that a client has written to n's topic with acks=0.
	SawAcks0(client string, n *Need)
	// Overdue returns the table of batches that the broker has appended, but that their producers may believe to have failed.
	Overdue() *overdue.Table
}
