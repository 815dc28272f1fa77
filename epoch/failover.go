package epoch

import (
	"fmt"
	"math"
	"slices"
)

// Repair describes the fix for a failed-over partition whose broker has lost records from before the failover, in an unclean leader
// election (H4, F5). The stored mapping from the broker's offsets to clients' offsets is then wrong, so a new mapping must begin at the
// broker's offset P. PEpoch is the broker's leader epoch of the first write from P on.
type Repair struct {
	P      int64
	PEpoch int32
	// Partial says that P is merely the start of the epoch history that was passed to NativeLost, so the right offset may be lower. The
	// caller must call NativeLost again, with the history from the log start.
	Partial bool
}

// NativeLost checks whether the broker has lost records below the native span, which is the range that clients have written since the
// failover. It returns the repair for such a loss. It returns nil if nothing is lost, or if retention has removed the span's start. The
// instance that manages the partition calls it after each change of the broker's leader epoch. Until then, Produce and Fetch get retriable
// errors.
//
// pEnd is the leader's log end, and broker is the leader's epoch history from the span's PStart-1 or earlier. The history must include the
// current epoch, even if that epoch has no batch yet (ChainWalk.Leads).
//
// Two Kafka logs with the same epoch at one offset are equal up to that offset. So nothing is lost exactly if the log still has the span's
// PEpoch at PStart-1. For a span that a repair opened, that epoch must instead begin at PStart. The log end alone proves nothing, because a
// replica that was long out of sync may have other records at these offsets.
//
// The repaired span starts with the first epoch above NativeEpoch, so it includes writes that arrived before this check.
func (l *Log) NativeLost(broker Chain, pEnd int64) *Repair {
	s := l.Open()
	if s == nil || s.Kind != Native {
		return nil
	}

	// The broker's epochs can prove a loss only if they reach back to the batch before the span.
	reachesBack := len(broker) > 0 && broker[0].Start < max(s.PStart, 1)
	intact := s.sameLogBelow(broker)
	switch {
	case pEnd < s.PStart:
		// An unclean election has left the log shorter than the span's start. Clients' next writes would be appended below the span, so
		// they would be acknowledged but stay hidden (H4).
	case !reachesBack:
		return nil // The broker's epoch history begins later, as it does after retention, so it can't show a loss.
	case intact:
		return nil
	}

	least := l.NativeEpoch()
	for i, e := range broker {
		if e.Epoch > least {
			return &Repair{P: e.Start, PEpoch: e.Epoch, Partial: i == 0 && e.Start > 0}
		}
	}
	return &Repair{P: pEnd, PEpoch: least}
}

// sameLogBelow reports whether the broker's leader epoch history proves that the log before s is unchanged since s was opened. s is a range
// that clients write after a failover.
func (s *Span) sameLogBelow(broker Chain) bool {
	switch {
	case broker.At(s.PStart-1) == s.PEpoch:
		return true // The batch before the span still has the span's epoch.
	case s.PStart == 0 && s.PEpoch == 0:
		return true // The span begins the log, so nothing below it can be lost.
	}
	// A span that Book.Repair has opened begins at the first offset of its epoch.
	return slices.Contains(broker, Entry{Epoch: s.PEpoch, Start: s.PStart})
}

// NativeEnd translates the broker's log end pEnd to the log end that clients see. The partition must be failed over, and NativeLost must
// have found no loss. The result is never below the start of the log's newest range, regardless of retention. Transaction markers at the
// end are included, as in Kafka.
func (l *Log) NativeEnd(pEnd int64) int64 {
	s := l.Open()
	return s.VStart + max(pEnd-s.PStart, 0)
}

// Repair applies r after the broker has lost records: it opens a new range of the log ([Span]) for clients' writes. The caller stores the
// result in one ledger write. vEnd is the end of the last visible batch below r.P, from a Recovery with PEnd = r.P.
//
// The last mirrored epochs and offsets in b.Pairs stay, because the loss is an unclean election on this cluster. After a failback, the
// mirror's Fetch detects such a loss by the leader epoch (H4).
//
// The number that the proxy adds to the leader epoch rises by 1, or as far as needed to exceed MaxEpoch. A larger step would save no
// record.
func (b Book) Repair(r Repair, vEnd int64) (Book, error) {
	n, err := b.Log.OpenNative(max(vEnd, b.Log.Start), r.P, r.PEpoch, 1)
	if err != nil {
		return b, err
	}
	b.Log = n
	return b, nil
}

// Opening is the value of a hidden record that a failover can append to a partition, just before clients begin to write. If the ledger is
// lost, the record has enough data to restore the offsets and epochs that clients see for their own writes (H3). Earlier releases always
// wrote the record. Now a failover writes it only if [Stop].Bare is not set.
type Opening struct {
	V       int    `json:"v"` // the format's version, which is 1
	LMO     int64  `json:"lmo"`
	LME     int32  `json:"lme"`
	Bump    int32  `json:"bump"`
	Chain   Chain  `json:"chain"`
	Start   int64  `json:"start"`
	Gen     int16  `json:"gen"` // the latest generation (span number) that was assigned
	Cluster string `json:"cluster"`
	TopicID string `json:"topicId"`
	Lineage string `json:"lineage"`
}

// Key returns the record's key. Each failover has its own key, so the log cleaner keeps the record.
func (o Opening) Key() string { return fmt.Sprintf("lockstep.span.%d", o.Gen) }

// Log reconstructs the partition's [Log] from o. pEnd and pe are the broker's end offset and leader epoch of the batch that contains o. The
// result shows only the records that clients wrote after the failover. Of the records that were mirrored before, only the leader epoch
// history is known.
func (o Opening) Log(pEnd int64, pe int32) *Log {
	return &Log{
		Spans: []Span{{Kind: Native, VStart: o.LMO, PStart: pEnd, PEpoch: pe, Bump: o.Bump, PEnd: -1}},
		Chain: o.Chain.Assign(pe+o.Bump, o.LMO), Start: o.Start, Bump: o.Bump, MaxEpoch: pe + o.Bump, LastGen: o.Gen,
	}
}

// StopAction is a kind of work that the caller of [Stop.Next] must do to fail a partition over, in the state STOPPING.
type StopAction uint8

// These are the actions of a failover. The zero value is not an action.
const (
	StopQuiesce StopAction = iota + 1 // remove the fetcher, and wait for the writes in flight or abandon them
	StopRead                          // get the leader epoch, and re-read the log under that epoch into Stop.Read
	StopClosed                        // no longer returned, because a failover keeps all records that were visible (T1)
	// begin to rebuild the compacted log from its own records, starting at From; store Book.Cut and Book.Beside in one ledger write (H1)
	StopRebuild
	StopCopy     // copy the visible records into the replacement log, and then store the result of Book.Switch
	StopOpen     // append a batch with the step's Opening, and read the batch back into Stop.Opened
	StopWaitTxns // end the transaction that is open below the offset at which clients will begin to write, and check again (H9)
	StopWrite    // store the step's Book, which has the whole result and the state STOPPED, in one ledger write
	// append the source's committed records that the mirror still buffers behind an open transaction, and update Stop.Read (R5)
	StopWindow
	StopLook // with Stop.Bare: query the leader for its log end, and store the result in Stop.Opened
)

// StopStep is one instruction that [Stop.Next] gives its caller during a partition's failover. It has an action and the action's arguments.
// A field's comment names the actions that use the field.
type StopStep struct {
	Do      StopAction
	Why     string
	Again   bool // StopRead: the log was last read under an older leader epoch (F6)
	Landing bool // StopRead: since the log was last read, writes have been appended or are waiting for replication
	Opening Opening
	From    int64 // StopRebuild: the first offset to copy; with Keep, the records below it stay visible
	Keep    bool
	T       int64 // StopRebuild: the end of the visible log
	Book    Book
	Pair    Pair // StopWrite: the last mirrored epoch and offset, whether new or unchanged
}

// StopReading is what a failover has found by re-reading the destination's log under a known leader epoch. The failover uses it to
// determine the offset at which the mirrored records end.
type StopReading struct {
	PEpoch    int32
	PEnd      int64
	Broker    Chain // the broker's own leader epoch history; needed if clients, not the mirror, wrote the end of the log
	Recovered Recovered

	// WindowDone says that the caller has appended the committed records that the mirror still buffered (StopWindow). PEnd and
	// Recovered.Position then include these records. Recovered.Open is false if these records completed every transaction.
	WindowDone bool
	Log        *Log  // the log with a span for the records that StopWindow has appended, or nil
	LeftOut    []Txn // the source's transactions that were still open and are missing from the copy, oldest first
}

// StopOpened is the broker's offset and leader epoch at which the log ends, just before a failover lets clients write. The failover
// compares it with its earlier read of the log, to detect elections and delayed writes.
//
// After StopOpen, it has the end offset and leader epoch of the batch that the failover has appended. After StopLook, it has the leader's
// log end, including writes that are not committed yet, and the epoch under which the leader responded.
type StopOpened struct {
	PEnd   int64
	PEpoch int32
	Last   int32 // StopLook: the broker's epoch of the batch that ends at Read.PEnd, or -1 if the log begins at that offset
}

// Stop is the state machine of one partition's failover, which leads from STOPPING to STOPPED. The caller fills in the fields that it
// knows, calls Next, and does the returned step.
//
// A Stop has no durable state. One final ledger write stores the whole result, so no stored intermediate step can be wrong (F6, F10). If
// another instance takes the partition over, it starts with an empty Stop. The earlier attempt leaves only batches that clients never see.
type Stop struct {
	Book     Book
	BumpStep int32

	Quiet     bool
	Leader    int32 // the destination's leader epoch, which the caller must read last
	Read      *StopReading
	Opened    *StopOpened
	Unstable  bool // the broker's last stable offset lies below the offset at which clients' writes will begin
	Compacted bool
	Window    bool // the caller supports the step StopWindow

	// Bare makes the failover append no batch of its own. The caller gets the step StopLook instead of StopOpen, and clients' writes begin
	// at the log end in Read. A mirrored batch that arrives later is hidden. It leaves a hole among the clients' records, and shifts no
	// offset (F11).
	Bare bool
	// Away says that the clients are moving to this cluster from the source, even if nothing has been mirrored since they last wrote to
	// this cluster. The clients have seen the source's leader epochs, and their sequence numbers have advanced. So the failover must open a
	// new range of the log ([Span]) instead of continuing their previous one (W22).
	Away bool
	// Waited is how often the log was read again because of StopStep.Landing. The caller increments it.
	Waited int
}

// maxRereads limits how often a failover reads the log again because writes are still arriving. A client that bypasses the proxy must not
// delay a failover for ever.
const maxRereads = 3

// Next returns the next step.
func (s *Stop) Next() StopStep {
	switch {
	case !s.Quiet:
		return StopStep{Do: StopQuiesce}
	case s.Book.Log.Open() == nil:
		// Nothing was ever mirrored, so clients get the brokers' own offsets and epochs.
		return s.finishUnchanged(Adopt(nil, s.Book.Log.Start))
	case s.Book.BeforeCut() && s.Book.Log.Open().Bump == s.Book.Log.Bump && !s.Away:
		// The failback has not truncated the log yet, so clients can go on writing with the offsets and epochs of the last failover (F1).
		// That is not possible if the leader epoch that clients see has been raised since, or if the clients come back from the source
		// (W22).
		return s.finishUnchanged(s.Book.Log)
	case s.Book.Shadow != nil && s.Book.Shadow.Local:
		return StopStep{Do: StopCopy} // A rebuild that a failover has begun must be finished first (H1).
	case s.Read == nil:
		return StopStep{Do: StopRead}
	case s.Read.PEpoch != s.Leader:
		// An election since the log was read may have removed the log's tail. The last mirrored offset would then cover lost records (F6).
		return StopStep{Do: StopRead, Again: true}
	}

	lmo, step, ok := s.findLMO()
	if !ok {
		return step
	}

	l := s.Book.Log
	switch {
	case s.Book.BeforeCut():
		// The range that clients wrote is about to end. Only the broker has that range's leader epochs, so add them to the log's history
		// now.
		l = l.Join(s.Read.Broker)
	case s.Window && !s.Read.WindowDone:
		// The mirror may still buffer committed records. Without them, the log could end with half a transaction (M11).
		return StopStep{Do: StopWindow}
	case s.Read.Log != nil:
		l = s.Read.Log // This log has a span for the records that StopWindow has appended (R5).
	}

	lme := l.Chain.Truncate(lmo).Newest()
	if s.Bare {
		return s.finishBare(l, lmo, lme)
	}

	// Without Bare, the failover appends a batch of its own, and clients' writes begin after that batch.
	if s.Opened == nil {
		bump := nativeBump(l, s.Read.PEpoch, s.BumpStep)
		return StopStep{Do: StopOpen, Opening: Opening{
			V: 1, LMO: lmo, LME: lme, Bump: bump, Chain: l.Chain.Truncate(lmo), Start: l.Start, Gen: l.LastGen,
			Cluster: s.Book.Self.Cluster, TopicID: s.Book.Self.TopicID, Lineage: s.Book.Self.Lineage,
		}}
	}
	switch {
	case s.Opened.PEpoch != s.Read.PEpoch || s.Opened.PEpoch != s.Leader:
		// The destination has had an election, so s.Read is outdated (F6).
		return StopStep{Do: StopRead, Again: true}
	case s.Opened.PEnd <= s.Read.PEnd:
		// The appended batch does not end above the log end that was read, so the log has become shorter.
		return StopStep{Do: StopRead, Again: true}
	case s.Unstable:
		// A transaction that is open below the offset at which clients begin to write would block read_committed consumers (H9).
		return StopStep{Do: StopWaitTxns}
	}

	n, err := l.OpenNative(lmo, s.Opened.PEnd, s.Opened.PEpoch, s.BumpStep)
	return s.writeStep(l, n, lme, err)
}

// finishBare returns the last steps of a failover that appends no batch of its own (Bare). It compares the log as it was read (s.Read) with
// the log end that the leader has reported since (s.Opened). lmo and lme are the offset and the leader epoch up to which the log was
// mirrored.
func (s *Stop) finishBare(l *Log, lmo int64, lme int32) StopStep {
	r, o := s.Read, s.Opened
	switch {
	case o == nil:
		return StopStep{Do: StopLook}
	case o.PEpoch != r.PEpoch || o.PEnd < r.PEnd:
		// The destination has had an election, or its log has become shorter, so s.Read is outdated (F6).
		return StopStep{Do: StopRead, Again: true}
	case o.PEnd > r.PEnd && s.Compacted:
		// Batches have been appended since the log was read, and clients would never see them. On a compacted topic they must be inspected,
		// because the cleaner could keep them in place of visible records (H1).
		return StopStep{Do: StopRead, Landing: true}
	case o.PEnd > r.PEnd && s.Waited < maxRereads && r.Log == nil:
		// Batches have been appended since the log was read. They may be mirrored batches, which another read would include in the copy.
		// The failover reads again only a few times. It doesn't read again once it has appended the records that the mirror still buffered
		// (r.Log is set), because it would have to append them again.
		return StopStep{Do: StopRead, Landing: true}
	case s.Unstable:
		// A transaction that is open below the offset at which clients begin to write would block read_committed consumers (H9).
		return StopStep{Do: StopWaitTxns}
	}

	e := End{V: lmo, P: r.PEnd, LivePEnd: r.Recovered.LivePEnd, Leader: r.PEpoch, Last: o.Last, Compacted: s.Compacted}
	if s.Book.BeforeCut() {
		e.LivePEnd = r.PEnd
	}
	n, err := l.OpenAtEnd(e, s.BumpStep)
	return s.writeStep(l, n, lme, err)
}

// findLMO returns the first offset that was not mirrored (LMO), or false and a step that must come first. The LMO is the position that was
// recovered from the log, but at least the log start.
//
// The log start may lie inside a batch. The log is then truncated to that batch's base offset, so the position is below the log start until
// a batch is mirrored (F8).
func (s *Stop) findLMO() (int64, StopStep, bool) {
	r := &s.Read.Recovered
	switch {
	case s.Book.Shadow != nil:
		// The source may be lost, so the unfinished rebuild can only be completed from the local, visible records.
		return 0, s.rebuildStep(false, max(r.Position, s.Book.Log.Open().VStart), "a rebuild from the source was unfinished"), false
	case s.Compacted && s.Book.Unlooked():
		return 0, s.rebuildStep(false, max(r.Position, s.Book.Log.Open().VStart),
			"the topic was not always compacted, and dead records may lie behind live ones"), false
	case s.Compacted && (r.Dead.Any() || r.Dead.SameAhead > 0):
		// The broker's log has hidden batches, which the cleaner may keep in place of older, visible records. Mirroring is ending, so no
		// visible copies will follow them, and the log must be rebuilt. The rebuild may leave the log's first records in place only if all
		// hidden batches are duplicates of visible ones (H1).
		onlyCopies := r.Dead.Foreign+r.Dead.SameAhead == 0 && r.Dead.LowestV >= 0
		return 0, s.rebuildStep(onlyCopies, max(r.Position, s.Book.Log.Open().VStart), "dead batches lie behind live ones"), false
	}
	return max(r.Position, s.Book.Log.Start), StopStep{}, true
}

// rebuildStep returns the step that appends the visible records again, after the last hidden batch. With keep, the copying starts at the
// lowest offset that has a hidden duplicate. The rebuild needs no source, and preserves offsets and epochs.
func (s *Stop) rebuildStep(keep bool, t int64, why string) StopStep {
	l := s.Book.Log
	step := StopStep{Do: StopRebuild, Why: why, Keep: keep, T: t, From: l.Spans[0].VStart}
	if keep {
		step.From = s.Read.Recovered.Dead.LowestV
	}
	return step
}

// finishUnchanged returns the last step of a failover that comes before a failback has truncated the log. Clients go on writing with the
// same offsets and epochs. The last mirrored epochs and offsets stay too, because new ones would cover records that were never compared
// with the source (F1).
func (s *Stop) finishUnchanged(l *Log) StopStep {
	b := s.Book
	b.Log = l
	b.State = StateStopped
	return StopStep{Do: StopWrite, Book: b, Pair: ValidPair(b.Pairs, s.Book.Source)}
}

// writeStep returns the failover's last step, which stores the result. n is l with a new range (span) for clients' writes. If err is set,
// that range could not be opened, and the step is to read the log again.
func (s *Stop) writeStep(l, n *Log, lme int32, err error) StopStep {
	b := s.Book
	beforeTruncation := b.BeforeCut()
	if err != nil {
		// The new span would break an invariant, so s.Read no longer matches the log.
		return StopStep{Do: StopRead, Again: true, Why: err.Error()}
	}

	// No stored last mirrored offset may cover offsets at which clients will now write other records (H7).
	t := n.Open().VStart
	b.Pairs = LowerPairs(b.Pairs, l.Chain, t, false)
	pair := ValidPair(b.Pairs, s.Book.Source)
	if !beforeTruncation {
		// A new last mirrored epoch and offset are stored only if LOG_ALIGNMENT has truncated the log. Before that, the log may have
		// records that the source doesn't have, and a failback would treat them as shared (F1).
		pair = Pair{
			Cluster: s.Book.Source.Cluster,
			TopicID: s.Book.Source.TopicID,
			Lineage: s.Book.Source.Lineage,
			LME:     min(lme, l.Chain.Truncate(t).Newest()),
			LMO:     t,
		}
		pair.Unsettled = newUnsettled(s.Read.LeftOut, s.Read.Recovered.Open)
		if pair.None() {
			pair.LMO = -1
		}
		b.Pairs = SetPair(b.Pairs, pair)
	}

	if beforeTruncation && s.Away && t > l.Open().VStart {
		// Producers that move to this cluster get ids that are derived from n.LastGen, the log's generation number. The broker still has
		// the ids from the producers' last time on this cluster, so a new number is needed (W22).
		if gen, err := n.NextGeneration(nil); err == nil {
			n.LastGen = gen
		}
	}

	b.Log = n
	b.State = StateStopped
	return StopStep{Do: StopWrite, Book: b, Pair: pair}
}

// nativeBump returns the number that the proxy adds to the broker's leader epoch pe after a failover. The number raises the epoch that
// clients see by at least step, and above every epoch that the log has ever had (F2, M1).
func nativeBump(l *Log, pe, step int32) int32 {
	least := max(l.MaxEpoch, l.Chain.Newest()) + 1 - pe
	return min(max(l.Bump+step, least), math.MaxInt32-pe)
}
