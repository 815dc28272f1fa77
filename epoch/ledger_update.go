package epoch

import "errors"

// Book is the part of a partition's state in the ledger that failovers, failbacks and truncations change. It has the partition's [State],
// its log as clients see it, and the offsets up to which that log equals other clusters' logs. These values must change together, so a
// changed Book is stored in one ledger write.
type Book struct {
	State    State
	Previous State // the state before FAILED
	Log      *Log
	Shadow   *Shadow  // the replacement log while a compacted topic is being rebuilt, and otherwise nil (H15)
	Self     Identity // the identity of the destination's own log
	// Lacks says that the compacted log may be missing values that the source still has, because a failover rebuilt it from local records
	// only. Either the cleaner had removed these values in favour of hidden records, or an unfinished rebuild from the source was meant to
	// restore them. The next copy from the source's log start brings the values back.
	Lacks bool
	// Plain says that the topic was, or may have been, uncompacted at some time since this log was begun or last rebuilt in full. During
	// that time, no instance checked whether hidden batches follow visible ones.
	Plain bool
	// Source identifies the source's log as it was during LOG_ALIGNMENT. [Alignment.Cut] sets it, and a failover copies it into the new
	// [Pair].
	Source Identity
	Pairs  []Pair
}

// BeforeCut reports whether the current mirror has not yet truncated the log in LOG_ALIGNMENT. The result comes from the log itself, so no
// separately stored flag can contradict the log (F1, F10). Before the truncation, the log's newest range ([Span]) is the one that clients
// wrote, or the log has no range. The truncation opens a mirrored range.
func (b Book) BeforeCut() bool {
	s := b.Log.Open()
	return s == nil || s.Kind == Native
}

// Unlooked reports whether hidden records may follow visible ones without any instance having checked for them. That matters once the topic
// has become compacted (M17, H1).
func (b Book) Unlooked() bool { return b.Plain && b.Shadow == nil && len(b.Log.Spans) > 1 }

// To returns b in state s, or an error if [AllowedBack] forbids the change.
func (b Book) To(s State) (Book, error) {
	if !AllowedBack(b.State, b.Previous, s) {
		return b, errors.New("epoch: a partition that is " + string(b.State) + " cannot become " + string(s))
	}
	if s == StateFailed && b.State != StateFailed {
		b.Previous = b.State
	}
	b.State = s
	return b, nil
}

// Adopt returns the log of a partition that was never mirrored, in which clients see the broker's own offsets and epochs. The log has a
// single range ([Span]), written by clients. broker is the known part of the leader's epoch history (see ChainWalk), and start is the log
// start offset.
func Adopt(broker Chain, start int64) *Log {
	return &Log{
		Spans: []Span{{Kind: Native, PEnd: -1}},
		Chain: broker, Start: start, MaxEpoch: max(broker.Newest(), 0),
	}
}

// Join returns l with the leader epochs of clients' writes since the failover added to Chain and MaxEpoch. broker is the broker's own epoch
// history. Call Join before any change that ends the range of these writes, such as a truncation.
func (l *Log) Join(broker Chain) *Log {
	n := *l
	n.Chain = l.Joined(broker).AdvanceStart(l.Start)
	n.MaxEpoch = max(l.MaxEpoch, l.Chain.Newest(), n.Chain.Newest())
	return &n
}

// CutTo holds the arguments for truncating a mirrored partition's log: the offset to truncate to, and where the log currently ends. The
// values must come from a fresh read of the log, never from memory, because the destination may have lost the log's tail unnoticed (F4d).
type CutTo struct {
	// the offset to truncate to, rounded down to a batch's base offset; if it is the log end, a new span begins but no record is hidden
	T      int64
	VEnd   int64 // the end of the last visible batch; if it is above T, the truncation hides visible records
	PEnd   int64 // the broker's log end offset
	PEpoch int32 // the destination's leader epoch
	Gen    int16 // the new span's number, from NextGeneration
	// MoveStart allows the truncation to lower the log start that clients see, if the truncation offset lies below that start. It is set
	// when the source has lost records (see [Truncation]), because the source then has other records at these offsets. It is not set if the
	// truncation only goes back to the beginning of the batch in which the log starts (F8).
	MoveStart bool
}

// Cut truncates the log to c.T, by opening a new range ([Span]) at that offset. It also truncates the leader epoch history, and lowers the
// last mirrored offsets in b.Pairs. If it hides visible records, it raises the leader epoch that clients see, so that consumers validate
// their positions (M2). If clients wrote the end of the log, b.Log must be a result of Join.
func (b Book) Cut(c CutTo) (Book, error) {
	truncate := b.Log.Cut
	if c.T < c.VEnd {
		truncate = b.Log.CutLive
	}
	n, err := truncate(c.T, c.PEnd, c.PEpoch, c.Gen)
	if err != nil {
		return b, err
	}
	t := n.Open().VStart // below c.T if the truncation has removed a span that began at a lower offset (H5)
	if t < c.VEnd && c.T >= c.VEnd {
		// The truncation has hidden visible records after all, so consumers must validate their positions (M2).
		n.Bump++
	}
	if c.MoveStart {
		n.Start = min(n.Start, t)
	}
	b.Pairs = LowerPairs(b.Pairs, b.Log.Chain, t, len(n.Chain) == 0)
	b.Self.Before = lowerPast(b.Self.Before, t)
	b.Log = n
	return b, nil
}

// Empty hides all records, and restarts the log at the source's log start. lineage is the new id of the log's history. All last mirrored
// offsets in b.Pairs become void.
func (b Book) Empty(start int64, c CutTo, lineage string) (Book, error) {
	n, err := b.Log.Restart(start, c.PEnd, c.PEpoch, c.Gen)
	if err != nil {
		return b, err
	}
	b.Pairs = LowerPairs(b.Pairs, nil, 0, true)
	b.Self.Lineage = lineage
	b.Self.Before = nil
	b.Log = n
	b.Lacks = false
	b.Plain = false
	return b, nil
}

// Instance describes how far one Lockstep process has acknowledged the state changes of a partition. [Awaited] uses it to decide whether
// the instance that mirrors the partition must wait for that process.
type Instance struct {
	ID string
	// Taken is the number of the partition's latest state change that the instance has acknowledged. An instance acknowledges a change only
	// after finishing its writes in flight (H10).
	Taken int64
	// LeaseOver says that the instance's lease and the request timeout have both run out. The instance then serves no
	// clients and has no client write in flight.
	LeaseOver bool
}

// Awaited returns the ids of the instances that have not yet acknowledged a partition's state change. need is the number of that change.
// Instances whose lease has expired are omitted, unless includeExpired is set.
//
// The caller sets includeExpired if the mirror supports unclean leader elections. LOG_ALIGNMENT and ULE_RECOVERY may then end only when
// every registered instance has read the truncation.
func Awaited(all []Instance, need int64, includeExpired bool) []string {
	var ids []string
	for _, i := range all {
		if i.Taken < need && (includeExpired || !i.LeaseOver) {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

// ChainWalk is an iterator that discovers a partition's leader epoch history on a broker, one epoch at a time, because no API lists that
// history (M25). Until Done returns true, the caller repeats these steps:
//   - Read the batch at the offset that [ChainWalk.Read] returns, and pass the batch's epoch to [ChainWalk.Batch].
//   - Send OffsetForLeaderEpoch for that epoch, and pass the end offset to [ChainWalk.Answer].
type ChainWalk struct {
	at, end int64
	c       Chain
	done    bool
}

// NewChainWalk returns a walk from the log start to the log end.
func NewChainWalk(start, end int64) *ChainWalk {
	return &ChainWalk{at: start, end: end, done: start >= end}
}

// Read returns the offset at which to read the next batch.
func (w *ChainWalk) Read() int64 { return w.at }

// Batch adds the epoch of the first batch at or after Read, which is -1 if there is no such batch. It returns the epoch for the next
// OffsetForLeaderEpoch request. An epoch begins where the previous epoch ends, even if the cleaner has removed the records at that offset.
func (w *ChainWalk) Batch(epoch int32) int32 {
	if epoch < 0 {
		w.done = true
		return -1
	}
	if epoch != w.c.Newest() {
		w.c = w.c.Assign(epoch, w.at)
	}
	return epoch
}

// Answer advances the walk to end, the offset that OffsetForLeaderEpoch returned for the epoch from Batch.
func (w *ChainWalk) Answer(end int64) {
	if end <= w.at || end >= w.end {
		w.done = true
		return
	}
	w.at = end
}

// Leads adds the leader's current epoch. If that epoch has no batch yet, it begins at the log end. Call Leads once Done returns true.
func (w *ChainWalk) Leads(epoch int32) {
	if epoch > w.c.Newest() {
		w.c = w.c.Assign(epoch, w.end)
	}
}

// Done reports whether the epoch history is complete.
func (w *ChainWalk) Done() bool { return w.done }

// Chain returns the epochs found so far.
func (w *ChainWalk) Chain() Chain { return w.c }
