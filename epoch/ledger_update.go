package epoch

import "errors"

// Book is the part of a partition's ledger record that the rules change
// together. A changed Book goes to the ledger in one write.
type Book struct {
	State    State
	Previous State // the state before FAILED
	Log      *Log
	Shadow   *Shadow  // nil unless a compacted topic is being rebuilt (H15)
	Self     Identity // the identity of the destination's own log
	// Lacks says that the log may lack values that the source still has, because a stop rebuilt it from local records
	// only. The cleaner may have removed those values in favour of dead records, or an unfinished shadow was meant to
	// restore them. The next copy from the source's log start brings them back.
	Lacks bool
	// Plain says that the topic was, or may have been, uncompacted at some time since this log was begun or last
	// rebuilt in full. During that time no owner checked for dead batches after live ones.
	Plain bool
	// Source identifies the source's log as it was at the alignment. The alignment's cut sets it, and STOPPING copies
	// it into the pair.
	Source Identity
	Pairs  []Pair
}

// BeforeCut reports whether the current mirror has yet to make phase one's cut. A STOPPED partition has an open native
// span, an UNKNOWN one has no span, and the cut opens a mirrored span. The answer thus comes from the log itself, and
// no stored step can contradict it (F1, F10).
func (b Book) BeforeCut() bool {
	s := b.Log.Open()
	return s == nil || s.Kind == Native
}

// Unlooked reports whether unnoticed dead records may follow live ones. That matters once the topic has become
// compacted (M17, H1).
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

// Adopt returns the log of a topic that was never mirrored. It has one native span, whose offsets and epochs equal the
// physical ones. broker is the known part of the leader's epoch chain (see ChainWalk), and start is the log start.
func Adopt(broker Chain, start int64) *Log {
	return &Log{
		Spans: []Span{{Kind: Native, PEnd: -1}},
		Chain: broker, Start: start, MaxEpoch: max(broker.Newest(), 0),
	}
}

// Join returns l with the broker's epochs of the open native span added to Chain and MaxEpoch. Call it before any
// change that closes that span.
func (l *Log) Join(broker Chain) *Log {
	n := *l
	n.Chain = l.Joined(broker).AdvanceStart(l.Start)
	n.MaxEpoch = max(l.MaxEpoch, l.Chain.Newest(), n.Chain.Newest())
	return &n
}

// CutTo describes a cut. Its values must come from a fresh read of the log, never from memory, because the destination
// may have lost its end unnoticed (F4d).
type CutTo struct {
	T      int64 // where to cut, rounded down to a batch; the log end only opens a new generation
	VEnd   int64 // end of the last live batch; if it is above T, the cut removes live records
	PEnd   int64 // physical end of the log
	PEpoch int32 // the destination's leader epoch
	Gen    int16 // from NextGeneration
	// MoveStart lowers the virtual start to the cut if the cut lies below it. A truncation sets it, because the source
	// has records there. A cut to the base of the batch that holds the start (F8) does not.
	MoveStart bool
}

// Cut opens a new generation at c.T, and cuts the chain and the pairs with it. If it removes live records, it also
// raises the epoch shown, so that consumers validate their positions (M2). If the open span is native, b.Log must be a
// result of Join.
func (b Book) Cut(c CutTo) (Book, error) {
	cut := b.Log.Cut
	if c.T < c.VEnd {
		cut = b.Log.CutLive
	}
	n, err := cut(c.T, c.PEnd, c.PEpoch, c.Gen)
	if err != nil {
		return b, err
	}
	t := n.Open().VStart // below c.T if the cut has removed a span that began lower (H5)
	if t < c.VEnd && c.T >= c.VEnd {
		// The cut has removed live records after all, so consumers must validate their positions (M2).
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

// Empty drops the log and restarts it at the source's log start. The log gets a new lineage, and all pairs become void.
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

// Instance describes a Lockstep process for which an owner may have to wait.
type Instance struct {
	ID    string
	Taken int64 // the partition's state epoch that the instance has acknowledged after draining its writes (H10)
	// LeaseOver says that the instance's lease and the request timeout have both run out. The instance then serves no
	// clients and has no client write in flight.
	LeaseOver bool
}

// Awaited returns the instances that have not acknowledged the state epoch need. It skips instances whose lease is
// over, unless known is set. That serves the support for unclean elections, under which LOG_ALIGNMENT and ULE_RECOVERY
// end only when every registered instance has the new generation.
func Awaited(all []Instance, need int64, known bool) []string {
	var ids []string
	for _, i := range all {
		if i.Taken < need && (known || !i.LeaseOver) {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

// ChainWalk discovers a broker's epoch chain, which no API lists (M25). Until Done, the caller reads the batch at Read,
// passes its epoch to Batch, asks OffsetForLeaderEpoch for that epoch, and passes the result to Answer.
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

// Batch takes the epoch of the first batch at or after Read, or -1 if there is none, and returns the epoch to ask for.
// An epoch begins where the previous one ends, even if the cleaner has left a hole there.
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

// Answer takes the end offset that OffsetForLeaderEpoch returned for the epoch from Batch.
func (w *ChainWalk) Answer(end int64) {
	if end <= w.at || end >= w.end {
		w.done = true
		return
	}
	w.at = end
}

// Leads adds the leader's present epoch, which begins at the log end as long as
// it has no batch. Call it when Done.
func (w *ChainWalk) Leads(epoch int32) {
	if epoch > w.c.Newest() {
		w.c = w.c.Assign(epoch, w.end)
	}
}

// Done reports whether the chain is complete.
func (w *ChainWalk) Done() bool { return w.done }

// Chain returns the epochs found so far.
func (w *ChainWalk) Chain() Chain { return w.c }
