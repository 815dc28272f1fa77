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
	// LSO is the last stable offset, or VEnd if no transaction is open. The last stable offset may lie before the records that clients have
	// written since the failover. In that case, LSO is the offset of the next visible batch.
	LSO        int64
	LSOBehind  bool // a transaction is open anywhere in the log
	LiveNative bool // the log has visible records that clients wrote directly, not the mirror
	// EpochEnd is the leader's response to OffsetForLeaderEpoch, from the step AlignAskEpoch. It is needed if the broker's leader epoch
	// history is unknown, because no API lists that history (M25).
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
	// AlignRepair means that the broker has lost the last records from before the failover (H4). The caller stores the result of
	// Book.Repair and re-reads the log.
	AlignRepair
	AlignReadPair // read the source's ledger into Alignment.Record
	AlignAskEpoch // query the local leader for the end offset of Epoch, and set LocalLog.EpochEnd
	AlignRound    // set Alignment.Rounded to the base offset of the visible batch that contains T, or to T
	AlignWait     // try again later, for the reason in Why
	AlignCut      // store the truncated log, which Alignment.Cut returns, in one ledger write
	// end the open transactions, which would block consumers (H9), and then re-read the local log
	AlignEndTxns
	AlignInstances // wait until the instances have read the truncation from the ledger
	AlignMirror    // go to MIRRORING, whose first Fetch detects any remaining divergence (phase two)
	AlignFail      // go to FAILED, for the reason in Why
	// AlignAbort means that the caller must abort transactions in the local log, and then re-read that log. It concerns the transactions in
	// Pair.LeftOut, which were not mirrored because they were open at the failover. If none of them is still open, the caller sets
	// Alignment.Aborted instead.
	AlignAbort
	// AlignTxns means that the caller must search below offset T for transactions that may have ended differently on the two clusters. The
	// caller sets Alignment.Agreed to the offset of the first record of any such transaction.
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
	// AlignCut: the topic is compacted and must be rebuilt, so store the result of Book.Beside in the same ledger write (H15)
	Shadow bool
	Pair   Pair // AlignCut: the last mirrored epoch and offset on which the truncation is based
	Holder PairHolder
	Epoch  int32 // AlignAskEpoch
	Repair Repair
	// Spanning widens the search of AlignTxns to every transaction whose marker lies at or after offset T. Otherwise the search covers only
	// the transactions that were open at the failover (Pair.LeftOut) and were not aborted.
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

	GateClosed bool      // every instance has acknowledged LOG_ALIGNMENT, or its lease has expired
	Local      *LocalLog // nil until the log has been read
	// the partition's state in the source's ledger; must be read after LOG_ALIGNMENT was stored, and is nil before
	Record  *SourceRecord
	Rounded *int64 // the result of AlignRound: the base offset of the local batch that contains T, or T
	Taken   bool   // every instance that must be waited for has read the truncation from the ledger

	Compacted bool  // cleanup.policy contains compact
	Away      int64 // the time since the mirror last reached the source's log end, in the same unit as KeepTombs; -1 if unknown
	// AwaySource is the time since the source stopped mirroring this cluster, or -1 if that is unknown.
	AwaySource int64
	KeepTombs  int64 // the source's delete.retention.ms

	// Transactions says that the caller supports the steps AlignAbort and AlignTxns. Otherwise the log is truncated to the first
	// transaction that was still open at the failover.
	Transactions bool
	Aborted      bool
	Agreed       *int64
	// OnlyMarkers says that the log has only transaction markers from offset Rounded on, so a truncation to Rounded hides no record.
	OnlyMarkers bool
}

// Next returns the next step.
//
// Open local transactions are aborted only after the truncation is stored, because the truncation offset must not exceed the local last
// stable offset. An earlier abort would raise the last stable offset. After a crash, the next instance would then truncate to a higher
// offset. Markers that are written after the truncation only raise the broker's offsets.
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

// Rehearse predicts whether a failback can succeed. It runs while clients still write, so that a failback that must fail doesn't make the
// topic read-only. It returns AlignGate if the failback may proceed. Otherwise it returns AlignReadPair, AlignReadLocal, AlignWait or
// AlignFail. For AlignReadLocal, the caller needs to set only LocalLog.LiveNative. Next repeats every check after clients' writes have
// stopped.
func (a *Alignment) Rehearse() AlignStep {
	if a.Record == nil {
		return AlignStep{Do: AlignReadPair}
	}
	if s, bad := a.checkSource(); bad {
		s.Retry = s.Retry && !a.Record.Bare // if the source's address bypasses its proxy, only another address helps
		return s
	}
	if pair, _ := a.choosePair(); pair.None() && !a.Discard {
		// If no failover has stored a last mirrored offset, the whole log would be dropped. That needs the operator's consent if clients
		// have written to the log (E1).
		switch {
		case a.Local == nil:
			return AlignStep{Do: AlignReadLocal}
		case a.Local.LiveNative:
			return a.failOwnRecords("")
		}
	}
	return AlignStep{Do: AlignGate}
}

// checkSource checks the partition's state in the source's ledger. It sets bad if the alignment must fail or wait.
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

// choosePair returns the last mirrored epoch and offset on which the truncation is based, and the ledger that they come from.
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

	// The truncation to t hides records if t lies below VEnd, the end of the visible log. The exception is a truncation to Rounded when
	// only transaction markers follow (OnlyMarkers).
	hidesRecords := t < a.Local.VEnd && (!a.OnlyMarkers || t < *a.Rounded)
	s := AlignStep{Do: AlignCut, T: t, Same: same, Live: hidesRecords, Pair: pair, Holder: holder}

	// Truncated records stay in the broker's log, and the log cleaner would keep them in place of older, visible records with the same
	// keys. So a compacted log must be rebuilt, by writing its records again (H1, H15).
	s.Shadow = s.Live && a.Compacted
	away := a.Away
	if holder == HeldBySource {
		away = a.AwaySource // The source was a copy of this cluster until its failover, so only the time since that failover counts.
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

// afterTruncation returns the next step between the stored truncation and MIRRORING.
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
// write. sourceStart is the source's log start offset, as clients see it. gen comes from NextGeneration, and lineage is a new random id for
// the log's history.
//
// The history always gets a new id, because the log may now be mirrored from a third cluster or in a ring (M18). A last mirrored offset
// ([Pair]) that was stored with the old id stays valid up to the truncation offset.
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

// PhaseOne returns the offset to which a failback first truncates l. A record is kept only if its epoch is at most the last mirrored epoch
// p.LME, and its offset is below p.LMO. A check of the epoch alone would keep records that only one cluster wrote in that epoch (E3, E4). l
// must be a result of Join, and end is the end of its last visible batch.
func (l *Log) PhaseOne(p Pair, end int64) int64 {
	e, at := l.EndOffsetFor(p.LME, max(end, p.LMO))
	return PhaseOneAnswer(p, Entry{Epoch: e, Start: at}, end)
}

// PhaseOneAnswer is like [Log.PhaseOne], but for a log whose leader epoch history is unknown (M25). epochEnd is the local leader's response
// to OffsetForLeaderEpoch for p.LME. It has the end offset of that epoch, or is (-1, -1) if no local epoch is higher.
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
