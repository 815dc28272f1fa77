package epoch

import "fmt"

// LocalLog describes the destination's log, which the partition's owner has re-read to its end after client writes stopped.
// Offsets are virtual, as clients see them, unless a field says that they are the broker's physical ones. Live batches are
// those that clients see. A native span holds what clients have written here since a failover.
type LocalLog struct {
	PEnd   int64 // physical end
	PEpoch int32 // the leader epoch under which the log was read
	Broker Chain // the leader's epochs, physical; only those of an open native span matter
	VStart int64 // virtual start shown
	VEnd   int64 // end of the last live batch
	// LSO is the last stable offset, or VEnd if no transaction is open. If it would lie before the open native span, it
	// is the offset of the next live batch.
	LSO        int64
	LSOBehind  bool // a transaction is open anywhere in the log
	LiveNative bool // the log holds live native records
	// EpochEnd answers AlignAskEpoch, when Broker is not known. No API lists a broker's epochs (M25).
	EpochEnd *Entry
	NoChain  bool // Broker is not known
}

// AlignAction is the caller's next task in LOG_ALIGNMENT.
type AlignAction uint8

// These are the actions of an alignment. The zero value is not an action.
const (
	AlignGate      AlignAction = iota + 1 // wait until every instance refuses client writes and has drained (H10)
	AlignReadLocal                        // re-read the local log into Alignment.Local
	AlignRepair                           // the native span's start is lost (H4), so store Book.Repair and re-read
	AlignReadPair                         // read the source's ledger into Alignment.Record
	AlignAskEpoch                         // ask the local leader where Epoch ends, and set LocalLog.EpochEnd
	AlignRound                            // set Alignment.Rounded to the base of the live batch that holds T, or to T
	AlignWait                             // try again later, for the reason in Why
	AlignCut                              // store phase one's cut, which Alignment.Cut returns, in one ledger write
	AlignEndTxns                          // end the open transactions, which would hold readers back (H9), then re-read the local log
	AlignInstances                        // wait until the instances have the new generation
	AlignMirror                           // go to MIRRORING, whose ordinary fetch is phase two
	AlignFail                             // go to FAILED, for the reason in Why
	// AlignAbort tells the caller to abort the transactions of Pair.LeftOut that are open locally, and to re-read the
	// local log. If none is open, the caller sets Alignment.Aborted.
	AlignAbort
	// AlignTxns tells the caller to set Alignment.Agreed to the first record below T whose transaction may have ended
	// differently on the two clusters.
	AlignTxns
)

// AlignStep is an action with its arguments. A field's comment names the actions that use it.
type AlignStep struct {
	Do    AlignAction
	Why   string
	Retry bool // AlignFail: retryable

	T      int64 // AlignRound, AlignCut
	Empty  bool  // AlignCut: drop the log, begin at the source's log start
	Live   bool  // AlignCut: the cut removes live records
	Shadow bool  // AlignCut: add Book.Beside to the same write, to rebuild a compacted topic (H15)
	Pair   Pair  // AlignCut: the pair that justifies the cut
	Holder PairHolder
	Epoch  int32 // AlignAskEpoch
	Repair Repair
	// Spanning tells AlignTxns to count every transaction whose marker lies at or after T. Otherwise it counts only the
	// transactions of Pair.LeftOut that were not aborted.
	Spanning bool
	// Same is the offset below which both logs have the same offsets and epochs. It is set for AlignCut.
	Same int64
}

// Alignment decides the steps from LOG_ALIGNMENT to MIRRORING. The caller fills in the fields that it knows and calls
// Next. All lasting state is in Book, which changes only through ledger writes. After a crash between any two steps,
// the next owner can therefore start with an empty Alignment.
type Alignment struct {
	Book    Book
	Cluster string // the source's cluster id
	TopicID string // the topic id in the source's current metadata
	Discard bool   // start was given --discard-local

	GateClosed bool          // every instance acknowledged LOG_ALIGNMENT, or its lease is over
	Local      *LocalLog     // nil until the log has been read
	Record     *SourceRecord // nil until it has been read after LOG_ALIGNMENT was written
	Rounded    *int64        // base of the local batch that holds T, or T
	Taken      bool          // every awaited instance has the generation

	Compacted bool  // cleanup.policy contains compact
	Away      int64 // time since a fetch last reached the source's end, in KeepTombs' unit; -1 if unknown
	// AwaySource is the time since the source stopped mirroring this cluster, or -1 if that is unknown.
	AwaySource int64
	KeepTombs  int64 // the source's delete.retention.ms

	// Transactions says that the caller answers AlignAbort and AlignTxns. Without
	// it, the cut goes down to the first transaction that a stop left out.
	Transactions bool
	Aborted      bool
	Agreed       *int64
	// OnlyMarkers says that the log has nothing but transaction markers from Rounded on, so the cut removes no record.
	OnlyMarkers bool
}

// Next returns the next step.
//
// Open local transactions are ended only after the cut. T must not exceed the local last stable offset, and only the
// cut's ledger write preserves that bound across a crash. An earlier abort would move the last stable offset, and T
// with it. Markers that land after the cut only raise the physical offset.
func (a *Alignment) Next() AlignStep {
	if !a.GateClosed {
		// An instance that still accepted writes would acknowledge records that the cut hides (H10).
		return AlignStep{Do: AlignGate}
	}
	if a.Local == nil {
		return AlignStep{Do: AlignReadLocal}
	}
	if !a.Book.BeforeCut() {
		return a.afterCut() // Phase one's cut is stored already, maybe by an earlier owner.
	}

	if r := a.Book.Log.NativeLost(a.Local.Broker, a.Local.PEnd); r != nil {
		return AlignStep{Do: AlignRepair, Repair: *r, Why: "the log lost its tail below the native span"}
	}
	if a.Record == nil {
		return AlignStep{Do: AlignReadPair}
	}
	if s, bad := a.source(); bad {
		return s
	}
	return a.phaseOne()
}

// Rehearse predicts whether a start can succeed while clients still write, so that a hopeless start doesn't make the
// topic read-only. It returns AlignGate if the start may proceed. Otherwise it returns AlignReadPair, AlignReadLocal
// (for LiveNative only), AlignWait or AlignFail. Next repeats every check after client writes have stopped.
func (a *Alignment) Rehearse() AlignStep {
	if a.Record == nil {
		return AlignStep{Do: AlignReadPair}
	}
	if s, bad := a.source(); bad {
		s.Retry = s.Retry && !a.Record.Bare // only a change of the address helps with a bare source
		return s
	}
	if pair, _ := a.pair(); pair.None() && !a.Discard {
		// Without a pair the whole log would be dropped, which needs the operator's consent if clients have written to it (E1).
		switch {
		case a.Local == nil:
			return AlignStep{Do: AlignReadLocal}
		case a.Local.LiveNative:
			return a.foreign("")
		}
	}
	return AlignStep{Do: AlignGate}
}

// source checks the source's ledger record. It sets bad if the alignment must fail or wait.
func (a *Alignment) source() (s AlignStep, bad bool) {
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

// pair returns the pair on which phase one bases its cut.
func (a *Alignment) pair() (Pair, PairHolder) {
	return ChoosePair(a.Record.PairsNow(a.TopicID), a.Book.Self, a.Book.Pairs, a.Record.Identity(a.Cluster, a.TopicID))
}

// OwnRecords begins the reason of an alignment that fails because it would cut records without an operator's consent.
const OwnRecords = "this topic holds records of its own, and nothing says that they are the source's"

// foreign returns the failure for [OwnRecords]. keep is added to its advice.
func (a *Alignment) foreign(keep string) AlignStep {
	return AlignStep{
		Do: AlignFail,
		Why: fmt.Sprintf("%s: lockstep failback --discard-local cuts them (lockstep diverged can still export them)%s (source %s)",
			OwnRecords, keep, a.Cluster),
	}
}

// phaseOne returns the cut that leaves only the records which both clusters share, or a step that must come first. It relies on
// a pair, which a failover has stored: the last mirrored leader epoch (LME) and the offset up to which it had mirrored (LMO).
func (a *Alignment) phaseOne() AlignStep {
	pair, holder := a.pair()
	empty := AlignStep{Do: AlignCut, Empty: true, Live: a.Local.VEnd > a.Local.VStart, Pair: pair, Holder: holder}
	if pair.None() {
		// Nothing proves that the logs share a record, so the whole log is dropped. If clients have written to it, that
		// needs the operator's consent (E1).
		if a.Local.LiveNative && !a.Discard {
			return a.foreign("; lockstep failover keeps them")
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
		// The local epochs are not known, so the leader must tell where the last mirrored one ends (M25).
		return AlignStep{Do: AlignAskEpoch, Epoch: pair.LME}
	default:
		t = PhaseOneAnswer(pair, *a.Local.EpochEnd, a.Local.VEnd)
	}

	// Lower the cut until the logs agree on every transaction (R7), and then to the base of a batch.
	same := t
	t, ask := a.agreed(pair, holder, same)
	if ask.Do != 0 {
		return ask
	}
	if a.Rounded == nil {
		return AlignStep{Do: AlignRound, T: t}
	}
	t = min(t, *a.Rounded)
	if t <= a.Local.VStart {
		return empty // The cut would leave no record.
	}

	// t is the offset of the cut, and VEnd the end of the records that clients see. OnlyMarkers says that nothing but
	// transaction markers lies from Rounded on, so a cut there takes no record from anybody.
	cutsRecords := t < a.Local.VEnd && (!a.OnlyMarkers || t < *a.Rounded)
	s := AlignStep{Do: AlignCut, T: t, Same: same, Live: cutsRecords, Pair: pair, Holder: holder}

	// Cut records stay in the broker's log, and its cleaner would keep them in place of older records with the same keys. So a
	// compacted topic is written again in a second, hidden log, the shadow (H1, H15).
	s.Shadow = s.Live && a.Compacted
	away := a.Away
	if holder == HeldBySource {
		away = a.AwaySource // until it stopped, the source got all its records from this cluster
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

// afterCut returns the steps between phase one's cut and MIRRORING.
func (a *Alignment) afterCut() AlignStep {
	switch {
	case a.Local.LSOBehind:
		return AlignStep{Do: AlignEndTxns} // A transaction that stayed open would block read_committed consumers (H9).
	case !a.Taken:
		return AlignStep{Do: AlignInstances}
	}
	return AlignStep{Do: AlignMirror}
}

// Cut returns the book after the AlignCut step s, which the caller stores in one write. sourceStart is the source's
// virtual log start, gen comes from NextGeneration, and lineage is a new random id.
//
// Every alignment begins a new lineage, because the log may now be filled from a third cluster or in a ring (M18).
// Pairs that name the old lineage stay valid up to the cut.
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

// PhaseOne returns the offset at which phase one cuts l. The cut keeps only records that have both an epoch <= LME and
// an offset < LMO. The epoch alone would keep records that only one side wrote under it (E3, E4). l must be a result of
// Join, and end is the end of its last live batch.
func (l *Log) PhaseOne(p Pair, end int64) int64 {
	e, at := l.EndOffsetFor(p.LME, max(end, p.LMO))
	return PhaseOneAnswer(p, Entry{Epoch: e, Start: at}, end)
}

// PhaseOneAnswer is PhaseOne for a log whose chain is unknown (M25). answer is the local leader's answer to
// OffsetForLeaderEpoch(LME). It holds the end of that epoch, or (-1, -1) if no local epoch is higher.
func PhaseOneAnswer(p Pair, answer Entry, end int64) int64 {
	t := min(p.LMO, end)
	if answer.Epoch >= 0 {
		t = min(t, answer.Start)
	}
	return t
}

// TombstonesMissed reports whether the mirror of a compacted topic lagged so long that the source may have written and
// cleaned tombstones meanwhile. The deleted keys would then survive on the destination (M26). An away of -1 means
// unknown and counts as too long.
func TombstonesMissed(compacted bool, away, keeps int64) bool {
	return compacted && (away < 0 || away > keeps)
}
