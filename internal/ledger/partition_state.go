package ledger

import (
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Partitions is the number of partitions of the ledger topic. An entry's key determines its partition, so the number must never change.
// [EnsureTopic] and [View] check it.
const Partitions = 50

// State is the stage of mirroring that a partition is in, such as MIRRORING, PAUSED or STOPPED.
type State = epoch.State

// ID is a Kafka topic id. The ledger stores it, in hex, to tell a topic from a later topic of the same name.
type ID [16]byte

// IsZero reports whether the id is absent. Clusters older than Kafka 2.8 have no topic ids.
func (id ID) IsZero() bool { return id == ID{} }

func (id ID) String() string { return hex.EncodeToString(id[:]) }

// MarshalText returns 32 hex digits, or an empty text for the zero id.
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

// PartitionState is the main ledger entry of one mirrored partition. It holds the partition's state, such as MIRRORING, and the results of
// the last failover and failback. It also maps the brokers' offsets to the offsets that clients see. The values that a [View] returns are
// shared, so change only the copy that [PartitionState.Next] returns.
type PartitionState = Record

// Record is the ledger entry with the state of one mirrored partition. Use its alias [PartitionState], which can't be mistaken for a Kafka
// record. The name Record remains only because the public API of package mirror contains it.
type Record struct {
	V         int // the format version that was read; Encode ignores it
	Mirror    string
	Topic     string
	Partition int32

	State    State
	Desired  State // the state that the operator wants
	Previous State // the state before FAILED, to which a retry returns (F13)
	// StateEpoch counts the writes of this ledger entry, from 1. Each write must have the StateEpoch of the entry that it replaces, plus
	// one.
	StateEpoch int64
	Error      string // why the partition is FAILED; while STOPPED, why the newest failback was refused
	Retries    int    // the number of retries since the last success
	// Causes holds flags that say why mirroring failed, or why the failover could not catch up. The flags are not stored. Decoding derives
	// them from Error and Left.Why, so they are set only in a state that was read from the ledger.
	Causes FailureCauses

	Log epoch.Log // Log maps the brokers' offsets and leader epochs to those that clients see.
	// Shadow is the new log that will replace Log while a compacted topic is being copied anew, and nil otherwise (H15). The mirror writes
	// to Shadow, while clients still read Log.
	Shadow *epoch.Shadow
	// Lacks is set if a compacted log may be missing values that the source still has ([epoch.Book.Lacks]).
	Lacks bool
	// Cleaner holds the original values of the topic configs that the mirror has changed to keep the log cleaner off while it writes
	// Shadow. "" means that the config was not set. The mirror restores the configs before it resets Cleaner to nil.
	Cleaner map[string]string
	// CopyFrom is when the mirror last began to copy a compacted topic from the source's log start offset, whether or not that copy is
	// finished. It is zero if unknown (M26).
	CopyFrom time.Time
	// Plain is set if the topic may have been uncompacted for some time since the log was begun or last rebuilt in full. During that time,
	// no instance checked for hidden records, in whose favour compaction could remove visible ones ([epoch.Book.Plain]).
	Plain bool

	// Lineage is a random id for the log's current history. A new id is chosen when the log is replaced, or truncated for a failback (H7).
	Lineage       string
	TopicID       ID     // the topic's id in this cluster, the destination (M22)
	SourceTopicID ID     // zero when the source has no topic ids
	SourceCluster string // the source's cluster id
	Path          []string
	Pairs         []LastMirrored

	DiscardLocal bool // whether the failback may drop this cluster's diverged records

	CommandSeq int64 // the Seq of the newest [Command] that has been handled
	// Past lists the values that Lineage had before earlier truncations, each with the offset below which the log is unchanged since then.
	//
	// SourceLineage and SourcePast are the Lineage and the Past of the source's log. SourceLineage is "" if the source's ledger had no
	// state for the partition during LOG_ALIGNMENT.
	Past          []epoch.Past
	SourceLineage string
	SourcePast    []epoch.Past
	Left          *Left // where mirroring ended at the latest failover
	// Cut is the range that the latest failback truncated. It is nil before the first failback, or if an older release made that failback.
	Cut *Truncation
	// CutAt is the StateEpoch with which the log's latest truncation was stored. A checkpoint with a lower StateEpoch may refer to offsets
	// that no longer exist.
	CutAt int64
	// Checked is the broker's latest leader epoch under which the log of a STOPPED partition has passed a check for lost records. The check
	// is that the log still reaches the offset at which clients' writes begin (H4, F5). Under a later leader epoch, clients get retriable
	// errors until Lockstep has repeated the check.
	Checked int32
}

// FailureCauses is a set of flags that say why a partition's mirroring failed, or why its failover could not catch up. The flags are
// derived from the error texts in the ledger, so that code can act on a cause without parsing the texts.
type FailureCauses struct {
	// LostRecords is set if the source has lost many records at once. The partition is then FAILED, so that the copy keeps those records.
	LostRecords bool
	// OwnRecords is set if LOG_ALIGNMENT would have to hide records that clients wrote to this cluster, and no operator has allowed that.
	OwnRecords bool
	// DeletionFollowed is set if the source has deleted the topic, and Lockstep is about to hide the copy or to remove it.
	DeletionFollowed bool
	LeftFailed       bool // LeftFailed is set if the latest failover could not catch up, because the partition was FAILED.
}

// Truncation is the range of offsets [From, End) that a failback has hidden from clients at the end of a partition's log. The range may be
// empty.
type Truncation struct {
	From int64 `json:"from"`
	End  int64 `json:"end"`
	// Same is normally 0. To hide a whole transaction, a failback may have to hide some records that both clusters share (R7). Same is then
	// the offset up to which the two logs agreed, and is above From.
	Same int64 `json:"same,omitempty" since:"5"`
}

// LastMirrored holds the leader epoch and the offset up to which a partition had been copied from another cluster when it was failed over.
// A failback uses them to find the records that both clusters share. They are valid only as long as Cluster, TopicID and Lineage (the id of
// a log's history) still match the other cluster's log (H7).
type LastMirrored struct {
	Cluster string `json:"cluster"`
	TopicID ID     `json:"topicId"`
	Lineage string `json:"lineage"`
	LME     int32  `json:"lme"` // the last mirrored leader epoch, or -1 if nothing was mirrored
	LMO     int64  `json:"lmo"` // the first offset that was not mirrored, or -1 if nothing was mirrored
	// Unsettled describes the source transactions below LMO whose outcome was unknown at the failover. It is nil if there were none.
	Unsettled *epoch.Unsettled `json:"unsettled,omitempty" since:"5"`
}

// Work returns the log that the mirror writes to. That is Shadow's log while a compacted topic is being copied anew, and Log otherwise.
func (r *PartitionState) Work() *epoch.Log {
	if r.Shadow != nil {
		return &r.Shadow.Log
	}
	return &r.Log
}

// Key returns the entry's key in the ledger topic.
func (r *PartitionState) Key() string { return PartitionKey(r.Topic, r.Partition) }

// Begun reports whether the partition's topic exists on the destination, or has existed there, according to this entry.
func (r *PartitionState) Begun() bool { return !r.TopicID.IsZero() || len(r.Log.Spans) > 0 }

// Next returns a copy of r for the caller to change, with StateEpoch raised by one.
func (r *PartitionState) Next() *PartitionState {
	n := *r
	n.StateEpoch++
	n.Causes = FailureCauses{} // Clear Causes. It is derived from Error and Left.Why, which the caller may change.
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
