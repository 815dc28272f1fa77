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
	// Partial says that the repair may have to begin below P. [Log.NativeLost] computes P from the broker's leader epoch history, and the
	// history that it was given began only at P. The caller must call NativeLost again, with the history from the log start.
	Partial bool
}

// NativeLost checks whether the broker has lost records from before the failover, and returns the repair for such a loss. It returns nil if
// nothing is lost, or if retention has removed the start of the native span. The native span is the range of the log that clients have
// written since the failover. The instance that manages the partition calls NativeLost after each change of the broker's leader epoch.
// Produce and Fetch get retriable errors from the change until the call.
//
// pEnd is the leader's log end. The parameter broker holds the leader's epoch history, beginning no later than the last offset before the
// span. The history must include the current epoch, even if that epoch has no batch yet ([ChainWalk.Leads]).
//
// The check compares leader epochs, because two Kafka logs with the same epoch at one offset are equal up to that offset. The log end alone
// proves nothing: a replica that was long out of sync may have other records at the same offsets. The span stores the epoch of the batch
// before it, and nothing is lost if the broker still has that epoch at that place. If an earlier repair opened the span, the stored epoch
// must instead begin at the span's start.
//
// The repair begins at the first epoch above [Log.NativeEpoch], so it includes writes that arrived before this check.
func (l *Log) NativeLost(broker Chain, pEnd int64) *Repair {
	s := l.Open()
	if s == nil || s.Kind != Native {
		return nil
	}

	// The broker's epoch history can prove a loss only if it includes the last batch before s, the range that clients write.
	reachesBack := len(broker) > 0 && broker[0].Start < max(s.PStart, 1)
	intact := s.sameLogBelow(broker)
	switch {
	case pEnd < s.PStart:
		// After an unclean election, the log ends below the offset at which clients' writes are expected to begin. The proxy doesn't show
		// clients' batches below that offset, so the next writes would be acknowledged but stay hidden (H4).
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

// sameLogBelow reports whether the broker still has the records that preceded s when s was created. s is a range of the log that clients
// write after a failover. The evidence is the broker's leader epoch history.
func (s *Span) sameLogBelow(broker Chain) bool {
	switch {
	case broker.At(s.PStart-1) == s.PEpoch:
		return true // The batch before the span still has the span's epoch.
	case s.PStart == 0 && s.PEpoch == 0:
		return true // The span begins the log, so nothing below it can be lost.
	}
	// s may have been created by [Book.Repair], after an earlier loss. Then s begins at the first offset of its leader epoch. If that epoch
	// still begins at the same offset, the log below it is unchanged.
	return slices.Contains(broker, Entry{Epoch: s.PEpoch, Start: s.PStart})
}

// NativeEnd translates the broker's log end pEnd to the log end that clients see. The partition must be failed over, and the broker must
// not have lost records from before the failover ([Log.NativeLost]). The result is at least the offset at which clients' writes begin, even
// if retention has removed records. Transaction markers at the end are included, as in Kafka.
func (l *Log) NativeEnd(pEnd int64) int64 {
	s := l.Open()
	return s.VStart + max(pEnd-s.PStart, 0)
}

// Repair corrects the translation of offsets after the broker of a failed-over partition has lost records. It opens a new range of the log
// ([Span]) for clients' writes, at the broker's offset r.P. vEnd is the end of the last visible batch below r.P, which a [Recovery] can
// find. The caller stores the result in one ledger write.
//
// Repair doesn't lower the offsets up to which the log was mirrored (b.Pairs). The loss is an ordinary unclean election, so after a
// failback the mirror's Fetch detects it by the leader epoch (H4).
//
// The number that the proxy adds to leader epochs rises by 1, or as far as needed for clients to see a new highest epoch. Raising it
// further would not prevent the loss of any record.
func (b Book) Repair(r Repair, vEnd int64) (Book, error) {
	n, err := b.Log.OpenNative(max(vEnd, b.Log.Start), r.P, r.PEpoch, 1)
	if err != nil {
		return b, err
	}
	b.Log = n
	return b, nil
}

// Opening is the value of a hidden record that a failover can append to a partition, just before clients begin to write. The record is a
// backup for the case that the ledger is lost (H3). It says how to translate the broker's offsets and epochs for the records that follow
// it.
//
// Earlier releases of Lockstep wrote the record at every failover. Now the option [Stop].Bare omits it.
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

// Key returns the key of the hidden Kafka record in which a failover stores o. Each failover has its own key, so the log cleaner keeps the
// record.
func (o Opening) Key() string { return fmt.Sprintf("lockstep.span.%d", o.Gen) }

// Log reconstructs the partition's [Log] after the ledger was lost. o comes from the hidden batch that a failover appended to the
// partition. pEnd is the broker's offset after that batch, and pe is the broker's leader epoch in that batch.
//
// The result shows only the records that clients wrote after the failover. Of the records that were mirrored before, only the leader epoch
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
	// StopClosed is no longer used. It made a failover search backwards for a batch that leaves no transaction open, but a failover must
	// keep all records that clients have seen (T1).
	StopClosed
	// StopRebuild begins to rebuild a compacted log, so that the cleaner doesn't keep hidden records in place of visible ones (H1). The
	// visible records from StopStep.From on will be written again. The caller calls [Book.Cut] and [Book.Beside], and stores the result in
	// one ledger write.
	StopRebuild
	// StopCopy carries out the rebuild of a compacted log. The caller appends the visible records again, makes the copies visible with
	// [Book.Switch], and stores the result in the ledger.
	StopCopy
	// StopOpen means that the caller must append a hidden record with the value StopStep.Opening, which serves as a backup of the ledger's
	// entry. The caller then reads the record's batch back, and sets Stop.Opened.
	StopOpen
	// StopWaitTxns means that a transaction is still open on the destination, where it would block read_committed consumers (H9). The
	// caller ends the transaction, and checks the last stable offset again.
	StopWaitTxns
	// StopWrite is the last action. The caller stores StopStep.Book in one ledger write. That value has the state STOPPED and everything
	// else that the failover changes.
	StopWrite
	// append the source's committed records that the mirror still buffers behind an open transaction, and update Stop.Read (R5)
	StopWindow
	// StopLook replaces StopOpen if the failover appends no hidden record (Stop.Bare). The caller queries the leader for the log end, at
	// which clients' writes will begin, and stores the result in Stop.Opened.
	StopLook
)

// StopStep is one instruction that [Stop.Next] gives its caller during a partition's failover. It has an action and the action's arguments.
// A field's comment names the actions that use the field.
type StopStep struct {
	Do    StopAction
	Why   string
	Again bool // StopRead: the log was last read under an older leader epoch (F6)
	// Landing is set for StopRead if more batches have arrived since the log was last read, such as delayed writes of the mirror. They may
	// still be waiting for replication.
	Landing bool
	Opening Opening
	// From is set for StopRebuild, which writes a compacted log's visible records again. It is the first offset to write again. With Keep,
	// the records below From stay visible where they are.
	From int64
	Keep bool
	T    int64 // StopRebuild: the end of the visible log
	Book Book
	Pair Pair // StopWrite: the last mirrored epoch and offset, whether new or unchanged
}

// StopReading is what a failover has found by re-reading the destination's log under a known leader epoch. The failover uses it to
// determine the offset at which the mirrored records end.
type StopReading struct {
	PEpoch    int32
	PEnd      int64
	Broker    Chain // the broker's own leader epoch history; needed if clients, not the mirror, wrote the end of the log
	Recovered Recovered

	// WindowDone says that the step StopWindow is done. In that step, the caller appends the committed records that were still waiting in
	// the mirror's buffer behind an open transaction. PEnd and Recovered.Position then include these records. If the copy now has only
	// whole transactions, Recovered.Open is false.
	WindowDone bool
	// Log is set if the failover has appended committed records from the mirror's buffer (StopWindow). It is the partition's log, extended
	// so that these records are visible.
	Log     *Log
	LeftOut []Txn // the source's transactions that were still open and are missing from the copy, oldest first
}

// StopOpened is the broker's offset and leader epoch at which the log ends, just before a failover lets clients write. The failover has
// read the log earlier. By comparing the two results, it detects an election or a write that happened in between.
//
// If the failover appends a hidden batch of its own (StopOpen), the values are that batch's end offset and leader epoch. Otherwise
// (StopLook) they are the leader's log end, including writes that are not committed yet, and the epoch under which the leader responded.
type StopOpened struct {
	PEnd   int64
	PEpoch int32
	// Last is the broker's leader epoch of the last batch that the failover has read, which ends at Stop.Read.PEnd. It is -1 if the log
	// begins at that offset. Only the step StopLook sets it.
	Last int32
}

// Stop is the state machine of one partition's failover, which leads from STOPPING to STOPPED. The caller fills in the fields that it
// knows, calls Next, and does the returned step.
//
// A Stop has no durable state. One final ledger write stores the whole result, so no stored intermediate step can be wrong (F6, F10). If
// another instance takes the partition over, it starts with an empty Stop. The earlier attempt leaves only batches that clients never see.
type Stop struct {
	Book     Book
	BumpStep int32

	Quiet bool
	// Leader is the destination's current leader epoch. The caller must query it after reading the log, so that Next can detect an election
	// since the read.
	Leader    int32
	Read      *StopReading
	Opened    *StopOpened
	Unstable  bool // the broker's last stable offset lies below the offset at which clients' writes will begin
	Compacted bool
	Window    bool // the caller supports the step StopWindow

	// Bare turns off the hidden batch that a failover otherwise appends before clients' writes ([Opening]). Clients' writes then begin
	// directly at the end of the log. A delayed batch of the mirror may still arrive among these writes. Such a batch is hidden and leaves
	// a hole, but doesn't change the offsets of other records (F11).
	Bare bool
	// Away says that the clients have been using the source, and are now moving back to this cluster. They have seen the source's leader
	// epochs, and their sequence numbers have advanced. The range of the log ([Span]) that they last wrote on this cluster knows only the
	// older values. So the failover must open a new range, even if nothing was mirrored in the meantime (W22).
	Away bool
	// Waited is how often the log was read again because more batches had arrived (StopStep.Landing). The caller increments it.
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
		// This failover interrupts a failback that has not truncated the log yet. The log is as the previous failover left it, so clients
		// can go on writing with the same offsets and epochs (F1). The condition excludes two cases: the leader epoch that clients see has
		// been raised since, or the clients have seen the source's newer epochs (W22).
		return s.finishUnchanged(s.Book.Log)
	case s.Book.Shadow != nil && s.Book.Shadow.Local:
		// The failover has begun to write the compacted log's visible records again, and must finish that first (H1).
		return StopStep{Do: StopCopy}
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
		// The log still ends with records that clients wrote after the previous failover, and this failover starts a new range after them.
		// Only the broker has the leader epochs of these records, so add them to the stored history now.
		l = l.Join(s.Read.Broker)
	case s.Window && !s.Read.WindowDone:
		// The mirror may still buffer committed records. Without them, the log could end with half a transaction (M11).
		return StopStep{Do: StopWindow}
	case s.Read.Log != nil:
		// This version of the log also shows the committed records that the failover has appended from the mirror's buffer (R5).
		l = s.Read.Log
	}

	lme := l.ChainBelow(lmo).Newest()
	if s.Bare {
		return s.finishBare(l, lmo, lme)
	}

	// The failover appends a hidden batch as a backup of the ledger's entry, and clients' writes begin after that batch.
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

// finishBare returns the next step of a failover in which clients' writes begin directly at the log end (s.Bare). It first checks that the
// log has not changed since it was read. For that it compares s.Read with s.Opened, the log end that the leader has reported afterwards.
// lmo and lme are the offset and the leader epoch up to which the log was mirrored.
func (s *Stop) finishBare(l *Log, lmo int64, lme int32) StopStep {
	r, o := s.Read, s.Opened
	switch {
	case o == nil:
		return StopStep{Do: StopLook}
	case o.PEpoch != r.PEpoch || o.PEnd < r.PEnd:
		// The destination has had an election, or its log has become shorter, so s.Read is outdated (F6).
		return StopStep{Do: StopRead, Again: true}
	case o.PEnd > r.PEnd && s.Compacted:
		// More batches have arrived since the log was read, such as delayed writes of the mirror. If the failover finished now, they would
		// be hidden. On a compacted topic, the cleaner could then keep them in place of visible records with the same keys (H1). So read
		// the log again.
		return StopStep{Do: StopRead, Landing: true}
	case o.PEnd > r.PEnd && s.Waited < maxRereads && r.Log == nil:
		// More batches have arrived since the log was read. They may be delayed writes of the mirror, so read the log again to make them
		// part of the copy. This is tried only a few times. It is not tried once the failover has appended the mirror's buffered records
		// (r.Log is set), because a new read would mean appending those records again.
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

// findLMO returns the first offset that was not mirrored (LMO). That is the offset at which mirroring would resume, according to s.Read. If
// a compacted log must be rebuilt first, findLMO returns false and the step that begins the rebuild.
//
// The LMO is never below the log start, although the offset at which mirroring would resume can be. If the source's log starts inside a
// batch, the mirror goes back to that batch's base offset to copy the batch whole (F8).
func (s *Stop) findLMO() (int64, StopStep, bool) {
	r := &s.Read.Recovered
	switch {
	case s.Book.Shadow != nil:
		// The mirror was rebuilding the compacted log from the source, and has not finished. The source may be lost, so rebuild the log
		// from its own visible records instead.
		return 0, s.rebuildStep(false, max(r.Position, s.Book.Log.Open().VStart), "a rebuild from the source was unfinished"), false
	case s.Compacted && s.Book.Unlooked():
		return 0, s.rebuildStep(false, max(r.Position, s.Book.Log.Open().VStart),
			"the topic was not always compacted, and dead records may lie behind live ones"), false
	case s.Compacted && (r.Dead.Any() || r.Dead.SameAhead > 0):
		// The broker's log has hidden batches. The cleaner may keep their records in place of older, visible records with the same keys. To
		// prevent that, the visible records must be written again after the hidden ones (H1). If all hidden batches merely duplicate
		// visible ones, only the records from the first duplicate on need that.
		onlyCopies := r.Dead.Foreign+r.Dead.SameAhead == 0 && r.Dead.LowestV >= 0
		return 0, s.rebuildStep(onlyCopies, max(r.Position, s.Book.Log.Open().VStart), "dead batches lie behind live ones"), false
	}
	return max(r.Position, s.Book.Log.Start), StopStep{}, true
}

// rebuildStep returns the failover's step that rebuilds a compacted log. The rebuild appends the visible records again after the last
// hidden batch, so that the cleaner keeps the visible ones. It needs no source, and preserves offsets and epochs.
//
// Normally all visible records are appended again. If keep is set, the rebuild begins at the lowest offset that has a hidden duplicate, and
// earlier records stay in place.
func (s *Stop) rebuildStep(keep bool, t int64, why string) StopStep {
	l := s.Book.Log
	step := StopStep{Do: StopRebuild, Why: why, Keep: keep, T: t, From: l.Spans[0].VStart}
	if keep {
		step.From = s.Read.Recovered.Dead.LowestV
	}
	return step
}

// finishUnchanged returns the last step of a failover for a log that LOG_ALIGNMENT has not truncated yet. Clients go on writing with the
// same offsets and epochs. The failover stores no new last mirrored offset. Such an offset would declare that the source has the same
// records, but the two logs were never compared (F1).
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
		// The range for clients' writes could not be opened at the offsets in s.Read. Assume that s.Read is outdated, and read the log
		// again.
		return StopStep{Do: StopRead, Again: true, Why: err.Error()}
	}

	// b.Pairs says up to which offsets this log equals other clusters' logs. Clients will now write new records from t on, so none of these
	// offsets may stay above t (H7).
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
			LME:     min(lme, l.ChainBelow(t).Newest()),
			LMO:     t,
		}
		pair.Unsettled = newUnsettled(s.Read.LeftOut, s.Read.Recovered.Open)
		if pair.None() {
			pair.LMO = -1
		}
		b.Pairs = SetPair(b.Pairs, pair)
	}

	if beforeTruncation && s.Away && t > l.Open().VStart {
		// Producers that move to this cluster get producer ids that are derived from the counter n.LastGen. The broker still remembers the
		// ids that these producers used when they last wrote to this cluster. Advance the counter, so that they don't get the same ids
		// again (W22).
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
