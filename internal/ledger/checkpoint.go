package ledger

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Checkpoint is the ledger entry that stores how far a partition has been mirrored. When mirroring resumes, the mirror reads the
// destination's log to find the exact end of the copy, and the checkpoint shortens that read. If retention has emptied the log, only the
// checkpoint still has the end offset (M22).
type Checkpoint struct {
	Topic     string
	Partition int32
	Lineage   string // Lineage is the id of the log's history. The checkpoint is ignored if the log now has another id.
	// Gen is the generation of the last batch that is visible to clients. A generation is a number that the mirror writes into each batch's
	// header, and raises when it truncates the log, for example.
	Gen int16
	// Under is the generation that the mirror was using for new batches when it made the checkpoint. It is possible that no batch had that
	// generation yet.
	Under int16

	// V is the source offset at which the last visible batch ends.
	V int64
	// ChainEnd is the last visible batch's first source offset plus its number of records ([epoch.Batch.ChainEnd]). It can be below V if
	// the source's batch had gaps between its offsets. The hole before the next batch, if any, is counted from ChainEnd.
	ChainEnd int64
	P        int64 // P is the destination broker's offset at which the last visible batch ends.
	// Position is the first source offset that is not mirrored yet. Offsets that the mirror has skipped count as mirrored.
	Position int64
	// LastEpoch is the source's leader epoch of the last batch that the mirror has copied or skipped, or -1.
	LastEpoch int32
	// EndShown is an offset above which clients have never been shown a record (H12). Rely on it only if SourceEnd is not -1. Otherwise the
	// instance had not fetched from the source yet, and an earlier instance may have shown higher offsets.
	EndShown  int64
	SourceEnd int64 // the source's last known end offset, or -1
	Open      bool  // whether a source transaction was open at Position (M11)

	// StateEpoch is the [PartitionState.StateEpoch] at the time of the checkpoint. EndShown is valid only if the log has not been truncated
	// since then ([PartitionState.CutAt]).
	StateEpoch int64
	// CaughtUp is when the mirror last reached the source's end offset. It is zero if this log has never caught up (M26). Every record that
	// the source had committed by that time is in the log or in the spool.
	CaughtUp time.Time

	At time.Time
	// Released is set if the instance stopped mirroring the partition cleanly, with no write in flight. The next instance can then go on
	// appending to the same range of the log, without a new generation number.
	Released bool
}

// Shown returns the offset above which clients have never been shown a record. It returns -1 if the partition's state r shows that the log
// was truncated after the checkpoint.
func (c *Checkpoint) Shown(r *PartitionState) int64 {
	if c.StateEpoch < r.CutAt {
		return -1
	}
	return c.EndShown
}

// Stands reports whether mirroring can still resume at the checkpoint's Position, the first source offset that was not mirrored yet. r is
// the partition's current state.
//
// Position can lie beyond the last copied batch, because the mirror skips holes in the source's log. A restart of mirroring leaves Position
// valid, because the source still has those holes. Only a truncation invalidates Position.
func (c *Checkpoint) Stands(r *PartitionState) bool {
	switch {
	case c.Lineage != r.Lineage:
		return false // A lineage is the id of one unbroken history of a log, so the checkpoint is about other records.
	case r.Shadow != nil || c.StateEpoch < r.CutAt:
		// A compacted log is being copied anew (Shadow), or the log was truncated after the checkpoint. Position may then no longer be the
		// log's end.
		return false
	}
	// Chain is the log's leader epoch history. The offset before Position must still have the epoch that the checkpoint stored. Otherwise
	// the source's log has diverged since then, and may now have records where the mirror skipped a hole.
	return r.Log.Chain.At(c.Position-1) == c.LastEpoch
}

// Key is the checkpoint's key in the ledger topic.
func (c *Checkpoint) Key() string { return CheckpointKey(c.Topic, c.Partition) }

// checkpointJSON is the JSON form in which a [Checkpoint], a partition's mirroring progress, is stored in the ledger topic.
type checkpointJSON struct {
	V         int    `json:"v"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Lineage   string `json:"lineage"`
	Gen       int16  `json:"gen"`

	VEnd      int64 `json:"vEnd"`
	ChainEnd  int64 `json:"chainEnd"`
	P         int64 `json:"p"`
	Position  int64 `json:"position"`
	LastEpoch int32 `json:"lastEpoch"`
	EndShown  int64 `json:"endShown"`
	SourceEnd int64 `json:"sourceEnd"`
	Open      bool  `json:"open,omitempty"`
	Under     int16 `json:"under,omitempty"`

	StateEpoch int64     `json:"stateEpoch,omitempty"`
	CaughtUp   time.Time `json:"caughtUp,omitzero"`

	At       time.Time `json:"at"`
	Released bool      `json:"released,omitempty"`
}

func decodeCheckpoint(k Key, value []byte) (*Checkpoint, error) {
	var j checkpointJSON
	if err := unmarshal(value, k.Kind, &j); err != nil {
		return nil, err
	}
	if j.Topic != k.Topic || j.Partition != k.Partition {
		return nil, fmt.Errorf("the value is about %s", CheckpointKey(j.Topic, j.Partition))
	}
	return &Checkpoint{
		Topic:      j.Topic,
		Partition:  j.Partition,
		Lineage:    j.Lineage,
		Gen:        j.Gen,
		V:          j.VEnd,
		ChainEnd:   j.ChainEnd,
		P:          j.P,
		Position:   j.Position,
		LastEpoch:  j.LastEpoch,
		EndShown:   j.EndShown,
		SourceEnd:  j.SourceEnd,
		Open:       j.Open,
		Under:      j.Under,
		StateEpoch: j.StateEpoch,
		CaughtUp:   j.CaughtUp,
		At:         j.At,
		Released:   j.Released,
	}, nil
}

// Encode returns the checkpoint as JSON, in the oldest format version that can represent it.
func (c *Checkpoint) Encode() ([]byte, error) {
	return marshal(KindCheckpoint, c.Key(), &checkpointJSON{
		Topic:      c.Topic,
		Partition:  c.Partition,
		Lineage:    c.Lineage,
		Gen:        c.Gen,
		VEnd:       c.V,
		ChainEnd:   c.ChainEnd,
		P:          c.P,
		Position:   c.Position,
		LastEpoch:  c.LastEpoch,
		EndShown:   c.EndShown,
		SourceEnd:  c.SourceEnd,
		Open:       c.Open,
		Under:      c.Under,
		StateEpoch: c.StateEpoch,
		CaughtUp:   c.CaughtUp,
		At:         c.At,
		Released:   c.Released,
	})
}

// Position returns the first source offset that, according to the ledger, is not mirrored yet. p.Record must not be nil.
func (p *Partition) Position() int64 {
	r := p.Record
	if r.Left != nil && r.State == epoch.StateStopped {
		return r.Left.Offset
	}
	if cp := p.Checkpoint; cp != nil && cp.Lineage == r.Lineage && cp.StateEpoch >= r.CutAt {
		return max(cp.Position, r.Log.Start)
	}
	return r.Log.Start
}
