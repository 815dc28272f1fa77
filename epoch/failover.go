package epoch

import (
	"fmt"
	"math"
	"slices"
)

// Repair says that a STOPPED log has lost its tail below its native span (H4, F5). The writes from P on need a new
// native span. The first of them has the physical epoch PEpoch.
//
// The native span is the stretch of the log that clients have written since the failover. It begins at the broker's offset
// PStart. Physical offsets and epochs are the broker's, and virtual ones are those that clients see.
type Repair struct {
	P      int64
	PEpoch int32
	// Partial says that P is merely the start of the given chain, and that epochs above the span's may begin earlier.
	// Call NativeLost again with the chain from the log start.
	Partial bool
}

// NativeLost returns the repair for a log that has lost its tail below the open native span. It returns nil if nothing
// is lost, or if retention has removed the span's start. The owner calls it after each change of the physical leader
// epoch, and until then Produce and Fetch get retriable errors.
//
// pEnd is the leader's log end, and broker is its epoch chain from PStart-1 or earlier. The chain must include the
// current epoch, even if that has no batch yet (ChainWalk.Leads).
//
// Two Kafka logs with the same epoch at one offset are equal up to that offset. So the span is whole exactly if the log
// still has the span's PEpoch at PStart-1 or, for a span that Repair opened, if that epoch begins at PStart. The log
// end alone proves nothing, because a replica that was long out of sync may have its own tail there. The new span
// starts with the first epoch above NativeEpoch, so it includes writes that landed before this check.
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
		// An unclean election has left the log shorter than the span's start. Clients' next writes would land outside the span,
		// so they would be acknowledged and stay hidden (H4).
	case !reachesBack:
		return nil // The broker's epochs begin later, as they do after retention, so nothing shows a loss.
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

// sameLogBelow reports whether the broker's epochs prove that the log below the native span s is still the one on which
// s was opened.
func (s *Span) sameLogBelow(broker Chain) bool {
	switch {
	case broker.At(s.PStart-1) == s.PEpoch:
		return true // The batch before the span still has the span's epoch.
	case s.PStart == 0 && s.PEpoch == 0:
		return true // The span begins the log, so nothing below it can be lost.
	}
	// A span that Repair has opened begins where its epoch does.
	return slices.Contains(broker, Entry{Epoch: s.PEpoch, Start: s.PStart})
}

// NativeEnd returns the virtual end of a log with the physical end pEnd. The open span must be native, and NativeLost
// must have found no loss. The result is never below the span's start, regardless of retention. Transaction markers at
// the end count, as they do in Kafka.
func (l *Log) NativeEnd(pEnd int64) int64 {
	s := l.Open()
	return s.VStart + max(pEnd-s.PStart, 0)
}

// Repair opens the native span that r asks for, in one ledger write. vEnd is the end of the last live batch below r.P,
// from a Recovery with PEnd = r.P. The pairs stay, because the loss is an unclean election of this cluster, which phase
// two detects by epoch (H4). The bump rises by 1, or as far as needed to pass MaxEpoch. A larger step would save no
// record.
func (b Book) Repair(r Repair, vEnd int64) (Book, error) {
	n, err := b.Log.OpenNative(max(vEnd, b.Log.Start), r.P, r.PEpoch, 1)
	if err != nil {
		return b, err
	}
	b.Log = n
	return b, nil
}

// Opening is the content of the span-opening batch, which holds one hidden, stamped record with a key. It suffices to
// find the native span again if the ledger is lost (H3). Only a Stop without Bare asks for one, as earlier releases did.
type Opening struct {
	V       int    `json:"v"` // format, 1
	LMO     int64  `json:"lmo"`
	LME     int32  `json:"lme"`
	Bump    int32  `json:"bump"`
	Chain   Chain  `json:"chain"`
	Start   int64  `json:"start"`
	Gen     int16  `json:"gen"` // the latest generation given out
	Cluster string `json:"cluster"`
	TopicID string `json:"topicId"`
	Lineage string `json:"lineage"`
}

// Key returns the record's key. Each stop has its own key, so the cleaner keeps the record.
func (o Opening) Key() string { return fmt.Sprintf("lockstep.span.%d", o.Gen) }

// Log reconstructs the log from an opening batch with the physical end pEnd and the physical epoch pe. The result has
// only the native span. Of the records mirrored before it, only the epoch chain is known.
func (o Opening) Log(pEnd int64, pe int32) *Log {
	return &Log{
		Spans: []Span{{Kind: Native, VStart: o.LMO, PStart: pEnd, PEpoch: pe, Bump: o.Bump, PEnd: -1}},
		Chain: o.Chain.Assign(pe+o.Bump, o.LMO), Start: o.Start, Bump: o.Bump, MaxEpoch: pe + o.Bump, LastGen: o.Gen,
	}
}

// StopAction is the caller's next task in STOPPING.
type StopAction uint8

// These are the actions of a stop. The zero value is not an action.
const (
	StopQuiesce  StopAction = iota + 1 // remove the fetcher, wait for writes in flight or give them up
	StopRead                           // get the leader epoch, and re-read the log under it into Stop.Read
	StopClosed                         // no longer returned: a stop keeps all that was shown (T1)
	StopRebuild                        // begin a local shadow at From, with Book.Cut and Book.Beside in one write (H1)
	StopCopy                           // copy the log shown into the local shadow, then store Book.Switch
	StopOpen                           // append the batch for Opening, and read it back into Stop.Opened
	StopWaitTxns                       // end the transaction that is open below the span, and check again (H9)
	StopWrite                          // write Book: pair, bump, chain, native span and STOPPED at once
	StopWindow                         // append the committed records beyond the log's end, and extend Stop.Read (R5)
	StopLook                           // with Stop.Bare: ask the leader how its log ends, into Stop.Opened
)

// StopStep is an action with its arguments. A field's comment names the actions that use it.
type StopStep struct {
	Do      StopAction
	Why     string
	Again   bool // StopRead: the last reading was made under an older leader epoch (F6)
	Landing bool // StopRead: writes have landed since the last reading, or wait for their replicas
	Opening Opening
	From    int64 // StopRebuild: copy the live records from here on; with Keep, earlier ones stay
	Keep    bool
	T       int64 // StopRebuild: where the log shown ends
	Book    Book
	Pair    Pair // StopWrite: the pair stored, or left alone
}

// StopReading is the result of re-reading the log under a known leader epoch.
type StopReading struct {
	PEpoch    int32
	PEnd      int64
	Broker    Chain // the leader's epochs, physical; for an open native span
	Recovered Recovered

	// WindowDone says that the caller has carried out StopWindow. PEnd and Recovered.Position then include the appended
	// records, and Recovered.Open is false if those finished every transaction.
	WindowDone bool
	Log        *Log  // the log with a span for the appended records, or nil
	LeftOut    []Txn // the transactions that were open, oldest first
}

// StopOpened answers StopOpen with the end of the span-opening batch, and the physical epoch that the broker wrote into
// it. It answers StopLook with the leader's log end, which counts writes that are not committed yet, and the epoch under
// which the leader has told it.
type StopOpened struct {
	PEnd   int64
	PEpoch int32
	Last   int32 // StopLook: the physical epoch of the batch that ends at Read.PEnd, or -1 if the log begins there
}

// Stop decides the steps from STOPPING to STOPPED. The caller fills it in like an Alignment, and it holds no lasting
// state. One final ledger write stores pair, bump, chain, native span and state, so no stored step can be wrong (F6,
// F10). A new owner starts with an empty Stop, and the earlier attempt leaves only batches that clients never see.
type Stop struct {
	Book     Book
	BumpStep int32

	Quiet     bool
	Leader    int32 // the destination's leader epoch, which the caller must read last
	Read      *StopReading
	Opened    *StopOpened
	Unstable  bool // the log's LSO lies below the span's start
	Compacted bool
	Window    bool // the caller answers StopWindow

	// Bare makes the stop append no batch of its own: the caller answers StopLook instead of StopOpen, and the native span
	// begins where the reading ends. A write that lands later leaves a hole in that span, and shifts nothing (F11).
	Bare bool
	// Away says that the clients come from the source, also if nothing has been mirrored since they last wrote here. They
	// have seen its epochs and have counted their sequences on, so the native span can't simply continue (W22).
	Away bool
	// Waited counts the readings that were made again with StopStep.Landing. The caller raises it.
	Waited int
}

// patience is how often a stop reads the log again for writes that are landing. Somebody who writes past the proxy must
// not hold a failover up for ever.
const patience = 3

// Next returns the next step.
func (s *Stop) Next() StopStep {
	switch {
	case !s.Quiet:
		return StopStep{Do: StopQuiesce}
	case s.Book.Log.Open() == nil:
		// Nothing was ever mirrored, so clients get the brokers' own offsets and epochs.
		return s.unchanged(Adopt(nil, s.Book.Log.Start))
	case s.Book.BeforeCut() && s.Book.Log.Open().Bump == s.Book.Log.Bump && !s.Away:
		// The failback has not cut the log yet, so the native span can go on (F1). It can't if the epoch shown has been
		// raised since it opened, or if the clients come back from the source (W22).
		return s.unchanged(s.Book.Log)
	case s.Book.Shadow != nil && s.Book.Shadow.Local:
		return StopStep{Do: StopCopy} // A rebuild that a stop has begun must be finished first (H1).
	case s.Read == nil:
		return StopStep{Do: StopRead}
	case s.Read.PEpoch != s.Leader:
		// An election since the reading may have cost the log its tail, and the pair would cover the lost records (F6).
		return StopStep{Do: StopRead, Again: true}
	}

	lmo, step, ok := s.lmo()
	if !ok {
		return step
	}

	l := s.Book.Log
	switch {
	case s.Book.BeforeCut():
		l = l.Join(s.Read.Broker) // The open native span will be closed, and only the broker knows its epochs.
	case s.Window && !s.Read.WindowDone:
		return StopStep{Do: StopWindow} // Without the rest of the window, the log could keep half a transaction (M11).
	case s.Read.Log != nil:
		l = s.Read.Log // It has a span for the records that StopWindow has appended (R5).
	}

	lme := l.Chain.Truncate(lmo).Newest()
	if s.Bare {
		return s.atEnd(l, lmo, lme)
	}

	// A stop that is not bare appends a batch of its own, behind which the native span begins.
	if s.Opened == nil {
		bump := nativeBump(l, s.Read.PEpoch, s.BumpStep)
		return StopStep{Do: StopOpen, Opening: Opening{
			V: 1, LMO: lmo, LME: lme, Bump: bump, Chain: l.Chain.Truncate(lmo), Start: l.Start, Gen: l.LastGen,
			Cluster: s.Book.Self.Cluster, TopicID: s.Book.Self.TopicID, Lineage: s.Book.Self.Lineage,
		}}
	}
	switch {
	case s.Opened.PEpoch != s.Read.PEpoch || s.Opened.PEpoch != s.Leader:
		// The destination has had an election, so the reading is outdated (F6).
		return StopStep{Do: StopRead, Again: true}
	case s.Opened.PEnd <= s.Read.PEnd:
		// The batch has not landed behind the end that was read, so the log has become shorter.
		return StopStep{Do: StopRead, Again: true}
	case s.Unstable:
		// A transaction that is open below the span would block read_committed consumers (H9).
		return StopStep{Do: StopWaitTxns}
	}

	n, err := l.OpenNative(lmo, s.Opened.PEnd, s.Opened.PEpoch, s.BumpStep)
	return s.write(l, n, lme, err)
}

// atEnd takes the last steps of a stop that appends no batch of its own (Bare). r is the stop's reading of the log, and o is
// what the leader has since said about the log's end. lmo and lme are the offset and the leader epoch up to which the log was
// mirrored.
func (s *Stop) atEnd(l *Log, lmo int64, lme int32) StopStep {
	r, o := s.Read, s.Opened
	switch {
	case o == nil:
		return StopStep{Do: StopLook}
	case o.PEpoch != r.PEpoch || o.PEnd < r.PEnd:
		// The destination has had an election, or its log has become shorter, so the reading is outdated (F6).
		return StopStep{Do: StopRead, Again: true}
	case o.PEnd > r.PEnd && s.Compacted:
		// Writes have landed since the reading, which clients would never see. On a compacted topic they must be inspected,
		// because the cleaner could keep them in place of records that clients do see (H1).
		return StopStep{Do: StopRead, Landing: true}
	case o.PEnd > r.PEnd && s.Waited < patience && r.Log == nil:
		// Writes have landed since the reading. They may be mirrored batches, which another reading would save. But the
		// failover waits only a few times for that. It doesn't wait at all once it has appended the committed records that were
		// still in memory (r.Log is set), because it would have to append those again.
		return StopStep{Do: StopRead, Landing: true}
	case s.Unstable:
		// A transaction that is open below the span would block read_committed consumers (H9).
		return StopStep{Do: StopWaitTxns}
	}

	e := End{V: lmo, P: r.PEnd, LivePEnd: r.Recovered.LivePEnd, Leader: r.PEpoch, Last: o.Last, Compacted: s.Compacted}
	if s.Book.BeforeCut() {
		e.LivePEnd = r.PEnd
	}
	n, err := l.OpenAtEnd(e, s.BumpStep)
	return s.write(l, n, lme, err)
}

// lmo returns the LMO, or false and a step that must come first. The LMO is the position of the re-read log, but at
// least the log start. The position can be lower in an empty generation that was opened at the base of the batch that
// holds the start (F8).
func (s *Stop) lmo() (int64, StopStep, bool) {
	r := &s.Read.Recovered
	switch {
	case s.Book.Shadow != nil:
		// The source may be gone, so only the log shown can fill a shadow.
		return 0, s.rebuild(false, max(r.Position, s.Book.Log.Open().VStart), "a rebuild from the source was unfinished"), false
	case s.Compacted && s.Book.Unlooked():
		return 0, s.rebuild(false, max(r.Position, s.Book.Log.Open().VStart),
			"the topic was not always compacted, and dead records may lie behind live ones"), false
	case s.Compacted && (r.Dead.Any() || r.Dead.SameAhead > 0):
		// Dead batches above the end will never get a live copy, and they may displace any older record.
		// So the log's first records can stay only if all dead batches are copies of live ones (H1).
		onlyCopies := r.Dead.Foreign+r.Dead.SameAhead == 0 && r.Dead.LowestV >= 0
		return 0, s.rebuild(onlyCopies, max(r.Position, s.Book.Log.Open().VStart), "dead batches lie behind live ones"), false
	}
	return max(r.Position, s.Book.Log.Start), StopStep{}, true
}

// rebuild returns the step that copies the log shown to after the last dead batch. With keep, the copy starts at the
// lowest offset that has a dead copy. It needs no source, and preserves offsets and epochs.
func (s *Stop) rebuild(keep bool, t int64, why string) StopStep {
	l := s.Book.Log
	step := StopStep{Do: StopRebuild, Why: why, Keep: keep, T: t, From: l.Spans[0].VStart}
	if keep {
		step.From = s.Read.Recovered.Dead.LowestV
	}
	return step
}

// unchanged finishes a stop that came before phase one's cut. The native log continues, and the pairs stay as they are:
// a new one would vouch for records that were never compared (F1).
func (s *Stop) unchanged(l *Log) StopStep {
	b := s.Book
	b.Log = l
	b.State = StateStopped
	return StopStep{Do: StopWrite, Book: b, Pair: ValidPair(b.Pairs, s.Book.Source)}
}

// write returns the last step. n is l with the native span, unless err says why that can't open.
func (s *Stop) write(l, n *Log, lme int32, err error) StopStep {
	b := s.Book
	beforeCut := b.BeforeCut()
	if err != nil {
		// The new span would break an invariant, so the reading no longer matches the log.
		return StopStep{Do: StopRead, Again: true, Why: err.Error()}
	}

	// No pair may cover offsets at which clients will now write other records (H7).
	t := n.Open().VStart
	b.Pairs = LowerPairs(b.Pairs, l.Chain, t, false)
	pair := ValidPair(b.Pairs, s.Book.Source)
	if !beforeCut {
		// Only a log that has been aligned with the source gets a new pair. Any other may hold records that the source
		// lacks, and the pair would vouch for them (F1).
		pair = Pair{
			Cluster: s.Book.Source.Cluster,
			TopicID: s.Book.Source.TopicID,
			Lineage: s.Book.Source.Lineage,
			LME:     min(lme, l.Chain.Truncate(t).Newest()),
			LMO:     t,
		}
		pair.Unsettled = unsettled(s.Read.LeftOut, s.Read.Recovered.Open)
		if pair.None() {
			pair.LMO = -1
		}
		b.Pairs = SetPair(b.Pairs, pair)
	}

	if beforeCut && s.Away && t > l.Open().VStart {
		// Producers that move get their ids by the generation, and the broker knows those of the last stay (W22).
		if gen, err := n.NextGeneration(nil); err == nil {
			n.LastGen = gen
		}
	}

	b.Log = n
	b.State = StateStopped
	return StopStep{Do: StopWrite, Book: b, Pair: pair}
}

// nativeBump returns the bump for a native span that opens under pe. It raises the epoch shown by at least step, and
// above every epoch that the log has ever had (F2, M1).
func nativeBump(l *Log, pe, step int32) int32 {
	least := max(l.MaxEpoch, l.Chain.Newest()) + 1 - pe
	return min(max(l.Bump+step, least), math.MaxInt32-pe)
}
