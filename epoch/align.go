package epoch

import "fmt"

// LocalLog describes a partition's log on the destination, as read to its end after clients' writes have stopped. A failback uses it to
// decide where to truncate that log. Its offsets are those that clients see, unless a field's comment says that they are the broker's.
type LocalLog struct {
	PEnd   int64 // the broker's log end offset
	PEpoch int32 // the leader epoch under which the log was read
	Broker Chain // the broker's own leader epoch history; only the part that clients wrote since the last failover matters
	VStart int64 // the log start offset that clients see
	VEnd   int64 // the end of the last visible batch
	// LSO is the broker's last stable offset, translated to the offset that clients see. If the broker's offset lies before the records
	// that clients have written since the failover, LSO is the start of the first visible batch after that offset. If no transaction is
	// open, LSO equals VEnd.
	LSO        int64
	LSOBehind  bool // a transaction is open anywhere in the log
	LiveNative bool // the log has visible records that clients wrote directly, not the mirror
	// EpochEnd is the local leader's response to OffsetForLeaderEpoch for the last epoch that was mirrored before the failover. It is
	// needed only if the broker's leader epoch history is unknown, because no API lists that history (M25).
	EpochEnd *Entry
	NoChain  bool // the broker's leader epoch history (the field Broker) is unknown
}

// AlignAction is a kind of work that the caller of [Alignment.Next] must do in the state LOG_ALIGNMENT, in which a copy is truncated to the
// records that both clusters share.
type AlignAction uint8

// These are the actions of an alignment. The zero value is not an action.
const (
	// wait until every instance refuses clients' writes and has finished the writes in flight (H10)
	AlignGate      AlignAction = iota + 1
	AlignReadLocal             // re-read the local log into Alignment.Local
	// AlignRepair means that the broker has lost records that were mirrored before the last failover, so the stored translation of offsets
	// is wrong (H4). The caller corrects the translation with [Book.Repair], stores the result in the ledger, and re-reads the log.
	AlignRepair
	AlignReadPair // read the source's ledger into Alignment.Record
	AlignAskEpoch // query the local leader for the end offset of Epoch, and set LocalLog.EpochEnd
	// AlignRound means that the caller must round the truncation offset, AlignStep.T, down to the start of the visible batch that contains
	// it. If no batch contains the offset, it stays the same. The result goes into Alignment.Rounded.
	AlignRound
	AlignWait // try again later, for the reason in Why
	AlignCut  // store the truncated log, which Alignment.Cut returns, in one ledger write
	// end the open transactions, which would block consumers (H9), and then re-read the local log
	AlignEndTxns
	AlignInstances // wait until the instances have read the truncation from the ledger
	AlignMirror    // go to MIRRORING, whose first Fetch detects any remaining divergence
	AlignFail      // go to FAILED, for the reason in Why
	// AlignAbort concerns the transactions that were open on this cluster when the clients failed over to the other one (Pair.LeftOut). The
	// other cluster never got their records. If any of them is still open, the caller aborts it and re-reads the local log. If none is
	// open, the caller sets Alignment.Aborted.
	AlignAbort
	// AlignTxns means that the caller must search the local log for transactions that may have ended differently on the two clusters. The
	// search covers the offsets below AlignStep.T. The caller sets Alignment.Agreed to the lowest offset at which such a transaction
	// begins.
	AlignTxns
)

// AlignStep is one instruction that [Alignment.Next] gives its caller while a copy is truncated to the records that both clusters share. It
// has an action and the action's arguments. A field's comment names the actions that use the field.
type AlignStep struct {
	Do    AlignAction
	Why   string
	Retry bool // AlignFail: a retry may succeed

	T     int64 // AlignRound, AlignCut: the offset to truncate to
	Empty bool  // AlignCut: drop the whole log, and begin at the source's log start
	Live  bool  // AlignCut: the truncation hides records that were visible
	// Shadow is set for AlignCut if a compacted topic must be rebuilt, which means that its visible records are written again. The caller
	// begins the rebuild with [Book.Beside], in the ledger write that stores the truncation (H15).
	Shadow bool
	Pair   Pair // AlignCut: the last mirrored epoch and offset on which the truncation is based
	Holder PairHolder
	Epoch  int32 // AlignAskEpoch
	Repair Repair
	// Spanning applies to AlignTxns, the search for transactions that may have ended differently on the two clusters. If Spanning is set,
	// the search covers every transaction whose marker lies at or after offset T. Otherwise it covers only the transactions that were open
	// at the failover and were not aborted.
	Spanning bool
	// Same is the offset below which both logs have the same offsets and epochs. It is set for AlignCut.
	Same int64
}

// Alignment is the state machine that takes a partition from LOG_ALIGNMENT to MIRRORING, at a failback or when mirroring begins. It decides
// where to truncate the local log, so that only records remain which the source has too. The caller fills in the fields that it knows,
// calls Next, and does the returned step.
//
// All durable state is in Book, which changes only through ledger writes. So after a crash between any two steps, the next instance can
// start with an empty Alignment.
type Alignment struct {
	Book    Book
	Cluster string // the source's cluster id
	TopicID string // the topic id in the source's current metadata
	Discard bool   // the operator ran the failback with --discard-local

	// GateClosed says that no instance accepts clients' writes any more. Each instance has either acknowledged the state LOG_ALIGNMENT, or
	// lost its lease.
	GateClosed bool
	Local      *LocalLog // nil until the log has been read
	// Record is the partition's state in the source's ledger, or nil if it has not been read yet. The caller must store the state
	// LOG_ALIGNMENT first, and read Record afterwards.
	Record *SourceRecord
	// Rounded is the truncation offset, rounded down to the start of the local batch that contains it, if any batch does. The caller sets
	// it in the step AlignRound.
	Rounded *int64
	Taken   bool // every instance that must be waited for has read the truncation from the ledger

	Compacted bool  // cleanup.policy contains compact
	Away      int64 // the time since the mirror last reached the source's log end, in the same unit as KeepTombs; -1 if unknown
	// AwaySource is the time since the source stopped mirroring this cluster, or -1 if that is unknown.
	AwaySource int64
	KeepTombs  int64 // the source's delete.retention.ms

	// Transactions says that the caller can abort local transactions and look up their outcomes (AlignAbort and AlignTxns). If the caller
	// can't, the truncation hides everything from the start of the oldest transaction that was open at the failover.
	Transactions bool
	Aborted      bool
	Agreed       *int64
	// OnlyMarkers says that the log has only transaction markers from offset Rounded on, so a truncation to Rounded hides no record.
	OnlyMarkers bool
}

// Next returns what the caller must do next to bring the partition from LOG_ALIGNMENT to MIRRORING.
//
// Next has the truncation stored in the ledger before it has the destination's remaining open transactions aborted. The order matters,
// because the truncation offset must not exceed the destination's last stable offset, which an abort raises. If an instance aborted first
// and then crashed, the next instance would truncate to a higher offset. Aborting afterwards is harmless, because the markers then raise
// only the broker's offsets, not those that clients see.
func (a *Alignment) Next() AlignStep {
	if !a.GateClosed {
		// An instance that still accepted writes would acknowledge records that the truncation hides (H10).
		return AlignStep{Do: AlignGate}
	}
	if a.Local == nil {
		return AlignStep{Do: AlignReadLocal}
	}
	if !a.Book.BeforeCut() {
		return a.afterTruncation() // The truncation is stored already, maybe by another instance.
	}

	if r := a.Book.Log.NativeLost(a.Local.Broker, a.Local.PEnd); r != nil {
		return AlignStep{Do: AlignRepair, Repair: *r, Why: "the log lost its tail below the native span"}
	}
	if a.Record == nil {
		return AlignStep{Do: AlignReadPair}
	}
	if s, bad := a.checkSource(); bad {
		return s
	}
	return a.planTruncation()
}

// Rehearse predicts whether a failback can succeed. It runs while clients still write, so that the topic doesn't become read-only for a
// failback that then fails. [Alignment.Next] repeats every check after clients' writes have stopped. The returned step has one of these
// actions:
//   - AlignGate: the failback may proceed.
//   - AlignWait or AlignFail: the failback must wait, or can't succeed.
//   - AlignReadPair or AlignReadLocal: the caller must read the source's ledger or the local log, and call Rehearse again. Of the local
//     log, Rehearse needs only LocalLog.LiveNative.
func (a *Alignment) Rehearse() AlignStep {
	if a.Record == nil {
		return AlignStep{Do: AlignReadPair}
	}
	if s, bad := a.checkSource(); bad {
		// Bare means that the mirror is configured with the source's brokers instead of the source's proxy. Retrying can't fix that.
		s.Retry = s.Retry && !a.Record.Bare
		return s
	}
	if pair, _ := a.choosePair(); pair.None() && !a.Discard {
		// Only a failover stores how many records the two clusters share. Without that number, the failback must drop the whole local log.
		// If clients have written to that log, the operator must consent (E1).
		switch {
		case a.Local == nil:
			return AlignStep{Do: AlignReadLocal}
		case a.Local.LiveNative:
			return a.failOwnRecords("")
		}
	}
	return AlignStep{Do: AlignGate}
}

// checkSource checks that the source's ledger could be read, and that mirroring the source would not form a loop. If a check fails, bad is
// true, and s tells the caller to wait or to go to FAILED.
func (a *Alignment) checkSource() (s AlignStep, bad bool) {
	switch r := a.Record; r.Reading {
	case Absent, Present:
	case Garbled:
		return AlignStep{Do: AlignFail, Why: "the source's ledger is not understood: " + r.Err}, true
	default:
		why := "the source's ledger cannot be read: " + r.Err
		if r.Bare {
			why = r.Err
		}
		return AlignStep{Do: AlignFail, Retry: true, Why: why}, true
	}
	switch CheckLoop(a.Book.Self.Cluster, true, a.Cluster, *a.Record) {
	case LoopFail:
		return AlignStep{
			Do: AlignFail,
			Why: "mirror loop: the source " + a.Cluster +
				" mirrors this topic from here, directly or over other clusters. Fail one of the two over",
		}, true
	case LoopWait:
		return AlignStep{Do: AlignWait, Why: "the source is " + string(a.Record.State) + " itself"}, true
	}
	return s, false
}

// choosePair returns the leader epoch and offset up to which the local log and the source's log share their records. An earlier failover
// stored these numbers, in the ledger of either cluster. The second result says in which ledger.
func (a *Alignment) choosePair() (Pair, PairHolder) {
	return ChoosePair(a.Record.PairsNow(a.TopicID), a.Book.Self, a.Book.Pairs, a.Record.Identity(a.Cluster, a.TopicID))
}

// OwnRecords begins the error message with which a failback refuses to truncate clients' records without an operator's consent.
const OwnRecords = "this topic holds records of its own, and nothing says that they are the source's"

// failOwnRecords returns the AlignFail step with the message [OwnRecords]. advice is appended to the message.
func (a *Alignment) failOwnRecords(advice string) AlignStep {
	return AlignStep{
		Do: AlignFail,
		Why: fmt.Sprintf("%s: lockstep failback --discard-local cuts them (lockstep diverged can still export them)%s (source %s)",
			OwnRecords, advice, a.Cluster),
	}
}

// planTruncation returns the step that truncates the log to the records which both clusters share, or a step that must come first. It
// relies on two numbers that a failover has stored: the last mirrored leader epoch (LME), and the first offset that was not mirrored (LMO).
func (a *Alignment) planTruncation() AlignStep {
	pair, holder := a.choosePair()
	empty := AlignStep{Do: AlignCut, Empty: true, Live: a.Local.VEnd > a.Local.VStart, Pair: pair, Holder: holder}
	if pair.None() {
		// Nothing shows that the two logs share a record, so the whole local log is dropped. If clients have written to that log, the
		// operator must consent (E1).
		if a.Local.LiveNative && !a.Discard {
			return a.failOwnRecords("; lockstep failover keeps them")
		}
		return empty
	}

	// Find the offset below which both logs have the same offsets and epochs.
	l := a.Book.Log
	var t int64
	switch {
	case !a.Local.NoChain:
		t = l.Join(a.Local.Broker).AdvanceStart(a.Local.VStart).PhaseOne(pair, a.Local.VEnd)
	case a.Local.EpochEnd == nil:
		// The local leader epochs are not known, so query the leader for the end of the last mirrored epoch (M25).
		return AlignStep{Do: AlignAskEpoch, Epoch: pair.LME}
	default:
		t = PhaseOneAnswer(pair, *a.Local.EpochEnd, a.Local.VEnd)
	}

	// Lower the truncation offset until the logs agree on every transaction (R7), and then to the base offset of a batch.
	same := t
	t, prerequisite := a.agreedOffset(pair, holder, same)
	if prerequisite.Do != 0 {
		return prerequisite
	}
	if a.Rounded == nil {
		return AlignStep{Do: AlignRound, T: t}
	}
	t = min(t, *a.Rounded)
	if t <= a.Local.VStart {
		return empty // The truncation would leave no record.
	}

	// Truncating to t hides records if t lies below the log end that clients see. There is one exception: t is the batch boundary that the
	// caller has found (a.Rounded), and only transaction markers follow that boundary.
	hidesRecords := t < a.Local.VEnd && (!a.OnlyMarkers || t < *a.Rounded)
	s := AlignStep{Do: AlignCut, T: t, Same: same, Live: hidesRecords, Pair: pair, Holder: holder}

	// Truncated records stay in the broker's log, and the log cleaner would keep them in place of older, visible records with the same
	// keys. So a compacted log must be rebuilt, by writing its records again (H1, H15).
	s.Shadow = s.Live && a.Compacted
	away := a.Away
	if holder == HeldBySource {
		// The source copied this cluster until the clients failed over to the source. So this cluster can have missed only the tombstones
		// that were written since that failover.
		away = a.AwaySource
	}
	if TombstonesMissed(a.Compacted, away, a.KeepTombs) {
		s.Shadow = true
		s.Why = "away longer than delete.retention.ms of the source: its tombstones may be gone"
	}
	switch {
	case a.Compacted && a.Book.Lacks:
		s.Shadow = true
		s.Why = "the last failover rebuilt the log without the source, so values of keys may be missing"
	case a.Compacted && a.Book.Unlooked():
		s.Shadow = true
		s.Why = "the topic was not always compacted: dead records may lie behind live ones"
	}
	return s
}

// afterTruncation returns the next step for a partition whose truncation is already stored in the ledger. The remaining steps end open
// transactions, wait for the other instances, and go to MIRRORING.
func (a *Alignment) afterTruncation() AlignStep {
	switch {
	case a.Local.LSOBehind:
		return AlignStep{Do: AlignEndTxns} // A transaction that stayed open would block read_committed consumers (H9).
	case !a.Taken:
		return AlignStep{Do: AlignInstances}
	}
	return AlignStep{Do: AlignMirror}
}

// Cut returns the partition's state after the truncation that the AlignCut step s describes. The caller stores the result in one ledger
// write. sourceStart is the source's log start offset, as clients see it. gen is an unused number for the batches that will be mirrored
// next ([Book.NextGeneration]).
//
// lineage is a new random id for the log's history. The log always gets a new id, because the records after the truncation may come from a
// third cluster, or from a ring of mirrors (M18). What a failover has stored under the old id ([Pair]) stays valid only up to the
// truncation offset.
func (a *Alignment) Cut(s AlignStep, sourceStart int64, gen int16, lineage string) (Book, error) {
	b := a.Book
	b.Source = a.Record.Identity(a.Cluster, a.TopicID)
	if b.Log.Open() == nil {
		b.Log = Adopt(a.Local.Broker, a.Local.VStart)
	}
	b.Log = b.Log.Join(a.Local.Broker)
	c := CutTo{T: s.T, VEnd: a.Local.VEnd, PEnd: a.Local.PEnd, PEpoch: a.Local.PEpoch, Gen: gen}
	if s.Empty {
		return b.Empty(sourceStart, c, lineage)
	}
	b, err := b.Cut(c)
	if err != nil {
		return a.Book, err
	}
	b.Self = b.Self.Renew(lineage, b.Log.Open().VStart)
	return b, nil
}

// PhaseOne returns the offset to which a failback truncates l before mirroring begins. (In phase two, the first Fetch may show that more
// must go.) A record is kept only if its epoch is at most p.LME, the last mirrored epoch, and its offset is below p.LMO, the first offset
// that was not mirrored. A check of the epoch alone would keep records that only one cluster wrote in that epoch (E3, E4).
//
// l must include the leader epochs of clients' writes, which [Log.Join] adds. end is the end of l's last visible batch.
func (l *Log) PhaseOne(p Pair, end int64) int64 {
	e, at := l.EndOffsetFor(p.LME, max(end, p.LMO))
	return PhaseOneAnswer(p, Entry{Epoch: e, Start: at}, end)
}

// PhaseOneAnswer returns the offset to which a failback truncates a log whose leader epoch history is unknown (M25). It replaces
// [Log.PhaseOne] for such a log. epochEnd is the local leader's response to OffsetForLeaderEpoch for the last mirrored epoch, p.LME. The
// response has the end offset of that epoch, or is (-1, -1) if no local epoch is higher.
func PhaseOneAnswer(p Pair, epochEnd Entry, end int64) int64 {
	t := min(p.LMO, end)
	if epochEnd.Epoch >= 0 {
		t = min(t, epochEnd.Start)
	}
	return t
}

// TombstonesMissed reports whether the mirror of a compacted topic has lagged so long that the source may have written tombstones and
// removed them again. The deleted keys would then survive on the destination (M26). away is how long the mirror has lagged, and keeps is
// how long the source keeps tombstones. An away of -1 means unknown, and is treated as too long.
func TombstonesMissed(compacted bool, away, keeps int64) bool {
	return compacted && (away < 0 || away > keeps)
}
