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
	// Lacks is set if this compacted log may be missing values that the source still has. That happens when a failover writes the log's
	// visible records again without using the source. The cleaner may already have removed some values because of newer records that are
	// now hidden, and only the source could have restored them. The values come back when the mirror next copies the source's whole log.
	Lacks bool
	// Plain says that the topic may have been uncompacted at some time since this log was created or last rewritten in full. In an
	// uncompacted topic, no instance checks whether hidden batches follow visible ones. If the topic becomes compacted, the cleaner could
	// keep such hidden batches in place of visible records.
	Plain bool
	// Source holds the cluster id, topic id and history id that the source's log had during LOG_ALIGNMENT. [Alignment.Cut] sets it. A
	// failover stores these ids with the last mirrored offset ([Pair]), to say which log was mirrored.
	Source Identity
	Pairs  []Pair
}

// BeforeCut reports whether the truncation in LOG_ALIGNMENT is still to come. That is the case if the log is new, or still ends with a
// range of clients' writes ([Span]), because the truncation adds a range for mirrored batches. The result is derived from the log itself,
// because a separately stored flag could contradict the log (F1, F10).
func (b Book) BeforeCut() bool {
	s := b.Log.Open()
	return s == nil || s.Kind == Native
}

// Unlooked reports whether the log may have hidden records after visible ones, which no instance has checked for. That matters once the
// topic has become compacted, because the cleaner keeps the last record of each key even if that record is hidden (M17, H1).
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

// Join returns a copy of l with a complete leader epoch history (Chain and MaxEpoch). After a failover, only the broker keeps track of the
// epochs under which clients write. Join takes these epochs from broker, the broker's own epoch history. Call Join before a truncation, or
// any other change that ends the range of clients' writes.
func (l *Log) Join(broker Chain) *Log {
	n := *l
	n.Chain = l.Joined(broker).AdvanceStart(l.Start)
	n.MaxEpoch = max(l.MaxEpoch, l.Chain.Newest(), n.Chain.Newest())
	return &n
}

// CutTo holds the arguments for truncating a mirrored partition's log: the offset to truncate to, and where the log currently ends. The
// values must come from a fresh read of the log, never from memory, because the destination may have lost the log's tail unnoticed (F4d).
type CutTo struct {
	// T is the offset to truncate to, as clients see it, rounded down to a batch's base offset. If T is the log end, the truncation hides
	// no record, and only begins a new range of the log ([Span]).
	T      int64
	VEnd   int64 // the end of the last visible batch; if it is above T, the truncation hides visible records
	PEnd   int64 // the broker's log end offset
	PEpoch int32 // the destination's leader epoch
	Gen    int16 // the new span's number, from NextGeneration
	// MoveStart matters if the truncation offset lies below the log start that clients see. If MoveStart is set, the log start is lowered
	// to the truncation offset.
	//
	// Set it when the source has lost records (see [Truncation]), because the source will write new records from the truncation offset on.
	// Don't set it when the log starts inside a batch, and the truncation only goes back to that batch's base offset (F8).
	MoveStart bool
}

// Cut truncates the log and its leader epoch history to c.T. It also lowers the offsets up to which the log is known to equal other
// clusters' logs (b.Pairs). If it hides visible records, it raises the leader epoch that clients see, so that consumers validate their
// positions (M2).
//
// If clients wrote the end of the log, the stored history lacks the epochs of their writes. The caller must first add them to b.Log with
// [Log.Join].
func (b Book) Cut(c CutTo) (Book, error) {
	truncate := b.Log.Cut
	if c.T < c.VEnd {
		truncate = b.Log.CutLive
	}
	n, err := truncate(c.T, c.PEnd, c.PEpoch, c.Gen)
	if err != nil {
		return b, err
	}
	// t is the actual truncation offset. It can be below c.T if the destination has lost the tail of its log (H5).
	t := n.Open().VStart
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

// Instance describes one Lockstep process, and the latest change of a partition's state that it has acknowledged. Some steps, such as a
// failback's truncation, must wait until all processes have seen the partition's new state. [Awaited] finds the processes that have not.
type Instance struct {
	ID string
	// Taken is the number of the partition's latest state change that the instance has acknowledged. An instance acknowledges a change only
	// after finishing its writes in flight (H10).
	Taken int64
	// LeaseOver says that the instance's lease and the request timeout have both run out. The instance then serves no
	// clients and has no client write in flight.
	LeaseOver bool
}

// Awaited returns the ids of the instances that have not yet acknowledged a change of a partition's state. The changes are numbered, and
// need is the number to wait for. An instance that has not renewed its lease in the ledger serves no clients, so it is omitted unless
// includeExpired is set.
//
// The caller sets includeExpired if the mirror supports unclean leader elections. LOG_ALIGNMENT and ULE_RECOVERY, which truncate the log,
// may then end only when every registered instance has seen that truncation.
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

// Batch adds one leader epoch to the history. The caller has read the log at the offset from [ChainWalk.Read], and passes the epoch of the
// first batch, or -1 if it found no batch. Batch returns the epoch to send in the next OffsetForLeaderEpoch request.
//
// In the history, the epoch begins where the previous epoch ends, even if the cleaner has removed the records at that offset.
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

// Answer takes the end offset from the OffsetForLeaderEpoch response. The search for the next leader epoch continues at that offset.
func (w *ChainWalk) Answer(end int64) {
	if end <= w.at || end >= w.end {
		w.done = true
		return
	}
	w.at = end
}

// Leads adds the current leader's epoch to the discovered history. If that epoch has no batch yet, it begins at the log end. Call Leads
// once Done returns true.
func (w *ChainWalk) Leads(epoch int32) {
	if epoch > w.c.Newest() {
		w.c = w.c.Assign(epoch, w.end)
	}
}

// Done reports whether the epoch history is complete.
func (w *ChainWalk) Done() bool { return w.done }

// Chain returns the epochs found so far.
func (w *ChainWalk) Chain() Chain { return w.c }
