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
	// Timeout is the timeout of a Produce request, and 0 for other requests, whose responses are held only briefly. The front assumes that
	// the client is still waiting for this long.
	Timeout time.Duration
	// Asked is set only for a ListOffsets response, to the time at which the front examined the response. The end offset that the client
	// gets must include all records that any front had shown by that time.
	Asked time.Time
	// Blind says that the response acknowledges records without giving their offset.
	Blind bool
	// Unsure says that the response has transactional records, but doesn't show whether their transactions have ended. A transaction may
	// stay open for a long time, so waiting for its marker (Stable) is only one way to satisfy the Need. The other is that the mirror looks
	// up the source's end offset after the response, and copies up to that offset.
	Unsure bool
	// Ask is set when the front has asked the mirror to look up the source's end offset again, and to copy up to it. The front sends that
	// request through the zero-loss journal. The value is 0 until the request is written, and then its position in the journal. Ask is nil
	// unless Unsure is set or [State.NeedsComparison] is true.
	Ask *atomic.Int64
}

// NeedsComparison reports whether the mirror must check its copy against the source again before a response is sent. Suppose that the copy
// was reported to reach offset 500, and a later request shows that the source's log ends at 100. There are three explanations: the broker
// has acknowledged a retry with its original offset, the source has lost records, or the topic was created anew. Only the instance that
// mirrors the partition can find out which is true.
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

// Satisfies reports whether a partition is copied far enough for a front to send a held response. n has the offsets that the copy must
// reach for that response.
func (s *State) Satisfies(n *Need) bool {
	p := s.Part(n.Key)
	compared := s.Compared(n.Key, n.Ask)
	if n.Unsure {
		// The records may belong to a transaction that stays open for a long time. So either of two things is enough. The transaction's
		// marker is copied, or the mirror has caught up with the source since the response, and so has every marker that existed then.
		return p.Safe >= n.Safe && (p.Stable >= n.Stable || compared)
	}

	switch {
	case p.Safe < n.Safe || p.Stable < n.Stable:
		return false // The copy has not come far enough.
	case compared:
		// The front has asked the mirror to check its copy against the source, and the mirror has done so. The copied offsets therefore
		// can't be those of an earlier topic of the same name.
		return true
	case n.Ask != nil:
		return false // A comparison of the copy with the source has been requested, and is not finished yet.
	}
	return !s.NeedsComparison(n)
}

// Compared reports whether a partition's copy has caught up with the source since a front asked for that. The front asks through the
// zero-loss journal, a topic that all instances read, and requestedAt has the position of its request there. The result is false if
// requestedAt is nil or 0.
func (s *State) Compared(k partkey.Key, requestedAt *atomic.Int64) bool {
	return requestedAt != nil && requestedAt.Load() > 0 && s.Part(k).ComparedAt >= requestedAt.Load()
}

// FrontState is the data from which one front decides whether to hold a response until its records are copied. The source's ledger supplies
// the zero_loss settings and the lifts. The rest comes from the zero-loss journal, a topic on the destination that says how far each
// partition is copied.
type FrontState struct {
	ID, Process    string
	Journal        *State          // as far as the front has read the journal; empty if it has read nothing
	LedgerSettings *LedgerSettings // the zero_loss settings in the source's ledger, or nil
	Lift           Lift            // the lifts in the source's ledger
	Acks0          []Acks0Client   // the clients that have recently written through this front with acks=0
}

// HasReported reports whether the front's current process has written its [FrontStatus] to the zero-loss journal, a topic that all
// instances read. From then on, the other instances count a partition as protected only after this front has confirmed that it holds
// that partition's responses back.
func (f FrontState) HasReported() bool {
	w := f.Journal.Fronts[f.ID]
	return w != nil && w.Process == f.Process
}

// followsJournal reports whether the front takes the zero_loss settings from the zero-loss journal alone, and ignores those in the source's
// ledger. The difference is that the journal can exempt a partition from the hold while its copy catches up.
//
// The journal must have settings, and a status from this process. The status makes other instances wait for this front's confirmation
// before they count such a partition as protected.
func (f FrontState) followsJournal() bool { return !f.Journal.Settings.None() && f.HasReported() }

// Holds reports whether the front must hold a partition's responses until their records are copied.
//
// The zero-loss journal, a topic on the destination, can exempt a partition from the hold while its copy catches up. The front uses such an
// exemption only after it has announced itself in that journal. An unannounced front might miss the end of the exemption, while the other
// instances already count the partition as protected.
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
	// The front can't go by the zero-loss journal alone, for example because it has started while the destination is unreachable. It must
	// still not acknowledge uncopied records (Z5). So it uses the copy of the settings in the source's ledger, unless the hold is lifted.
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

// End returns the offsets up to which a partition is copied, as far as this front knows. Consumers are shown these offsets as the log's
// end, which must never go back (Z17). So Known is false if consumers may have seen higher offsets, for example during a lift. Another
// front may also know of newer progress, which the caller must check with [FrontBounds.Highest].
func (f FrontState) End(k partkey.Key) VisibleEnd {
	s := f.Journal
	p := s.Part(k)

	held := s.Covers(k.Topic) && f.Holds(k) && !p.Behind
	// Before a front began to hold responses (at CatchUpAfter), it may have shown records that were not copied. The copy is sure to include
	// them only if it has caught up with the source since then. ComparedAt is 0 if the copy has never caught up.
	compared := p.ComparedAt >= max(s.CatchUpAfter, p.CatchUpAfter, 1)
	// When another instance begins to mirror the partition, the reported offsets (Safe, Stable) start again at 0. They must not be shown
	// until they reach those of the previous instance (MaxSafe, MaxStable), which clients may have seen.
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

// DueStatus returns the front's current status, and whether the front must write it to the zero-loss journal for the other instances. The
// map released has the offsets up to which the front has acknowledged or shown records before they were copied. failoverClaim is the
// sequence number of the `switch --lost` that is under way, or 0.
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

// statusOutdated reports whether the front has news that is missing from the status that it last wrote.
func (f FrontState) statusOutdated(was *FrontStatus, failoverClaim int64) bool {
	switch {
	case was.Seen < f.Journal.HoldExtendedAt:
		// The hold was extended to more partitions after the front's last status. They count as protected only once every front has
		// confirmed the extension with a new status.
		return true
	case f.Lift.After(was.Lift):
		return true // The front has read a new lift. The lift must be stored on the destination too, in case the source is lost.
	case failoverClaim > was.FailoverClaim:
		// A `switch --lost` has begun. Its report needs to know which uncopied records this front has acknowledged or shown.
		return true
	}
	return !slices.Equal(was.Acks0, f.Acks0) // The list of clients that write with acks=0 has changed.
}

const (
	// LagsAfter is the time without progress after which a partition's copy counts as lagging ([ReleasePolicy].Lag). Consumers then get
	// what is already copied, without waiting for the rest.
	LagsAfter = time.Second
)

// ReleasePolicy decides for a front which responses may be sent to clients now, and which must be held until the other cluster has their
// records. Its methods don't block, and are safe for concurrent use.
type ReleasePolicy = Gate

// Gate decides which responses a front may send under zero_loss, and which it must hold. It has nothing to do with the gates before a
// switch, so use its alias [ReleasePolicy]. The name Gate remains because a published signature of package proxy contains it.
type Gate interface {
	// Active reports whether any response may have to wait.
	Active() bool
	// Position returns how far the front has read the zero-loss journal. The caller stores it in [Need].Since.
	Position() int64
	// Passes reports whether the part of a response that n describes may be sent to the client. Passes stores state in *n, so pass the same
	// pointer when checking that part again.
	Passes(n *Need) bool
	// Lag returns for how long the copy of n's partition is known to have made no progress.
	Lag(n *Need) time.Duration
	// Stalled reports whether the front must refuse writes to partitions whose Lag has reached [timing.RefuseWritesLag]. The call is cheap.
	Stalled() bool
	// Grace returns the time that is left of the grace period, which begins when the other cluster becomes reachable again. During that
	// period, the front lets writes wait instead of failing them.
	Grace() time.Duration
	// End returns the end offsets that consumers may be shown for n's partition. If there are no such offsets yet, the result has Known set
	// to false. The policy then makes the front check its held responses again when it learns more.
	End(n *Need) VisibleEnd
	// SawAcks0 records that a client has written to n's topic with acks=0.
	SawAcks0(client string, n *Need)
	// Overdue returns the table of batches that the broker has appended, but that their producers may believe to have failed.
	Overdue() *overdue.Table
}
