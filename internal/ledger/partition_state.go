package ledger

import (
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Partitions is how many partitions the topic has. The key decides the
// partition, so the number never changes ([EnsureTopic] and [View] check it).
const Partitions = 50

// State is the state of a mirror partition.
type State = epoch.State

// ID is a Kafka topic id.
type ID [16]byte

// IsZero reports whether the id is absent: clusters older than 2.8 have none.
func (id ID) IsZero() bool { return id == ID{} }

func (id ID) String() string { return hex.EncodeToString(id[:]) }

// MarshalText writes 32 hex digits, nothing for the zero id.
func (id ID) MarshalText() ([]byte, error) {
	if id.IsZero() {
		return []byte{}, nil
	}
	return []byte(id.String()), nil
}

// UnmarshalText reads what MarshalText wrote.
func (id *ID) UnmarshalText(b []byte) error {
	if len(b) == 0 {
		*id = ID{}
		return nil
	}
	if len(b) != 2*len(id) {
		return fmt.Errorf("topic id has %d characters, want %d hex digits", len(b), 2*len(id))
	}
	_, err := hex.Decode(id[:], b)
	return err
}

// Record is the ledger entry of one mirror partition. Records from a [View] are shared, so change only the copy that
// [Record.Next] returns.
type Record struct {
	V         int // the format that was read; Encode ignores it
	Mirror    string
	Topic     string
	Partition int32

	State    State
	Desired  State // the state that the operator wants
	Previous State // the state before FAILED, to which a retry returns (F13)
	// StateEpoch counts the writes of this record, from 1. A write carries
	// the epoch of the record it replaces plus one.
	StateEpoch int64
	Error      string // why FAILED; while STOPPED, why the newest start was refused
	Retries    int    // tries since the last success
	// Causes are what decoding has found in Error and Left.Why. Encode ignores them, so only a record that was read has any.
	Causes Causes

	Log epoch.Log // start, spans, chain, bump, maxEpoch
	// Shadow is the log that will replace Log while a compacted topic is being rebuilt, and nil otherwise (H15). The
	// owner writes to it, while readers see Log.
	Shadow *epoch.Shadow
	// Lacks says that the log may lack values that the source still has (epoch.Book.Lacks).
	Lacks bool
	// Cleaner holds the original values of the topic configs that the owner has changed to keep the cleaner off for a
	// shadow. "" stands for a config that was not set. The owner restores them before it resets Cleaner to nil.
	Cleaner map[string]string
	// CopyFrom is when a compacted topic's latest copy from the source's log start began, whether or not that copy is
	// finished. It is zero if unknown (M26).
	CopyFrom time.Time
	// Plain says that the topic was uncompacted for a while (epoch.Book.Plain).
	Plain bool

	Lineage       string // random id of one unbroken history of the log (H7)
	TopicID       ID     // of the topic in this (the destination) cluster (M22)
	SourceTopicID ID     // zero when the source has no topic ids
	SourceCluster string // cluster id
	Path          []string
	Pairs         []Pair

	DiscardLocal bool // start was told to drop local records

	CommandSeq int64 // Seq of the newest [Command] that the owner has handled
	// Past and SourcePast list the earlier lineages of this log and of the source's log, and how much of each remains.
	// SourceLineage is the source's lineage, or "" if the source had no record at the alignment.
	Past          []epoch.Past
	SourceLineage string
	SourcePast    []epoch.Past
	Left          *Left // the result of the latest stop
	Cut           *Cut  // the latest start's cut; nil before the first, or if an older version made it
	// CutAt is the state epoch of the latest write that cut the log. The offsets that an earlier checkpoint reports as
	// shown may be gone.
	CutAt int64
	// Checked is the latest physical leader epoch under which the owner found a STOPPED partition's native span whole
	// (H4, F5). Under a later epoch, clients get retriable errors until the owner has checked again.
	Checked int32
}

// Causes are the reasons for a record's state on which code acts. People read them in the record's texts.
type Causes struct {
	LostRecords bool // the partition is FAILED because it keeps what its source has lost at once
	OwnRecords  bool // an alignment may not cut the partition's records unasked
	LeftFailed  bool // the latest stop could not catch up, because the partition was FAILED
}

// Cut holds the offsets [From, End) that a start removed from the log shown. The range may be empty.
type Cut struct {
	From int64 `json:"from"`
	End  int64 `json:"end"`
	// Same is the offset up to which both logs had the same offsets, if a
	// transaction took the cut below it (R7); else it is 0.
	Same int64 `json:"same,omitempty" since:"5"`
}

// Pair records how much of this log equals another cluster's log after a stop. It is valid only while that log keeps
// its cluster id, topic id and lineage (H7).
type Pair struct {
	Cluster string `json:"cluster"`
	TopicID ID     `json:"topicId"`
	Lineage string `json:"lineage"`
	LME     int32  `json:"lme"` // last mirrored leader epoch, -1: nothing
	LMO     int64  `json:"lmo"` // the position at stop, -1: nothing
	// Unsettled is nil if every transaction below the LMO had ended there.
	Unsettled *epoch.Unsettled `json:"unsettled,omitempty" since:"5"`
}

// Work returns the log that the owner writes to, which is the shadow if there is one.
func (r *Record) Work() *epoch.Log {
	if r.Shadow != nil {
		return &r.Shadow.Log
	}
	return &r.Log
}

// Key is the record's key in the ledger topic.
func (r *Record) Key() string { return RecordKey(r.Topic, r.Partition) }

// Begun reports whether the record refers to a topic that the destination has had.
func (r *Record) Begun() bool { return !r.TopicID.IsZero() || len(r.Log.Spans) > 0 }

// Next returns a copy of r for the caller to change, with the next state epoch.
func (r *Record) Next() *Record {
	n := *r
	n.StateEpoch++
	n.Causes = Causes{} // they would outlive a change of the texts
	n.Path = slices.Clone(r.Path)
	n.Pairs = slices.Clone(r.Pairs)
	n.Past = slices.Clone(r.Past)
	n.SourcePast = slices.Clone(r.SourcePast)
	if r.Left != nil {
		l := *r.Left
		n.Left = &l
	}
	if r.Cut != nil {
		c := *r.Cut
		n.Cut = &c
	}
	n.Log.Spans = slices.Clone(r.Log.Spans)
	n.Log.Chain = slices.Clone(r.Log.Chain)
	if r.Shadow != nil {
		s := *r.Shadow
		s.Log.Spans = slices.Clone(s.Log.Spans)
		s.Log.Chain = slices.Clone(s.Log.Chain)
		n.Shadow = &s
	}
	return &n
}
