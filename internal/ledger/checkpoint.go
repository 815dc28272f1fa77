package ledger

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Checkpoint records a mirror partition's progress. It limits how much a recovery must read, and preserves the end of a
// log that retention has emptied (M22). As long as live batches remain, they take precedence.
type Checkpoint struct {
	Topic     string
	Partition int32
	Lineage   string // a checkpoint of another lineage than the log's is ignored
	Gen       int16  // generation of the last live batch
	Under     int16  // generation that was open

	V        int64 // true virtual end of the last live batch, even if that is renumbered
	ChainEnd int64 // where the next batch's hole counts from
	P        int64 // physical end of that batch
	Position int64 // first source offset not yet mirrored, skipped ones counted
	// LastEpoch is the source's leader epoch of the last batch seen, including skipped batches, or -1.
	LastEpoch int32
	EndShown  int64 // nothing above it was ever shown to a client (H12), if SourceEnd is known
	SourceEnd int64 // the source's last known end, -1: none
	Open      bool  // a source transaction was open at Position (M11)

	// StateEpoch is the record's state epoch at the time of the checkpoint. EndShown is valid only if the log has not
	// been cut since ([Record.CutAt]).
	StateEpoch int64
	// CaughtUp is when the position last reached the source's end. It is zero if this log has never caught up (M26). The log or the
	// spool has every record that the source had committed by then.
	CaughtUp time.Time

	At time.Time
	// Released marks a clean hand-over with nothing in flight. The next owner then needs no new generation.
	Released bool
}

// Shown returns EndShown, or -1 if r says that the log has been cut since.
func (c *Checkpoint) Shown(r *Record) int64 {
	if c.StateEpoch < r.CutAt {
		return -1
	}
	return c.EndShown
}

// Stands reports whether the checkpoint's Position still holds for the log that the ledger record r describes. The mirror has skipped
// the offsets from V, the end of the last copied batch, to Position, because the source has no records to copy there. That is a fact
// about the source's log, so it outlasts restarts of the mirroring. Only a cut ends it.
func (c *Checkpoint) Stands(r *Record) bool {
	switch {
	case c.Lineage != r.Lineage:
		return false // A lineage is the id of one unbroken history of a log, so the checkpoint is about other records.
	case r.Shadow != nil || c.StateEpoch < r.CutAt:
		// A compacted log is being copied anew (Shadow), or the log was cut after the checkpoint. Position may then no longer be its
		// end.
		return false
	}
	// The chain holds the log's leader epochs by offset. Another epoch just below Position would mean that the source's log has
	// diverged from the one that the checkpoint saw, and may have records at the skipped offsets.
	return r.Log.Chain.At(c.Position-1) == c.LastEpoch
}

// Key is the checkpoint's key in the ledger topic.
func (c *Checkpoint) Key() string { return CheckpointKey(c.Topic, c.Partition) }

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

// Encode writes a value in the oldest format that holds it.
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

// Position returns the first offset that the ledger does not know to be mirrored. The partition must have a record.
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
