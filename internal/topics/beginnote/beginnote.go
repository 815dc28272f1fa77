// Package beginnote stores in the ledger the offsets at which the copy of a topic begins, if topics.begin_at makes the copy skip the
// source's older records.
package beginnote

import "github.com/lockstep-kafka/lockstep/internal/ledger"

var (
	// Local holds the offsets at which this cluster's copy of a topic begins.
	Local = ledger.Declare[Point]("begin", ledger.PerTopic, "9ad428f")
	// Remote holds the offsets at which the other cluster began to copy a topic from this cluster. A failback needs these offsets, or it
	// would treat the records that the other cluster skipped as deleted.
	Remote = ledger.Declare[Point]("begin-there", ledger.PerTopic, "9ad428f")
	// Decided holds the topics.include and topics.exclude that a mirror had when it applied topics.begin_at. That setting skips old records
	// only of the topics that existed at that time. A topic that is created later, and that the same expressions select, is copied in full.
	Decided = ledger.Declare[Selection]("begin-decided", ledger.PerMirror, "9ad428f")
)

// Point is the list of offsets, one for each partition, at which the copy of a topic begins. The ledger stores a Point for each topic whose
// older records topics.begin_at skips.
type Point struct {
	Cluster string    `json:"cluster"` // id of the cluster that the topic is copied from
	TopicID ledger.ID `json:"topicId"` // the topic's id on that cluster
	Offsets []int64   `json:"offsets"` // the offset at which each partition's copy begins, indexed by partition
}

// Selection is the ledger entry that stores a mirror's topics.include and topics.exclude, as they were when the mirror applied
// topics.begin_at. That setting skips a topic's old records, but must not apply to topics that are created later. So the mirror applies the
// setting again only if the expressions have changed, and only to topics that the stored expressions don't select.
type Selection struct {
	Include []string `json:"include"`
	Exclude []string `json:"exclude,omitempty"`
}

// Offset returns the offset at which the copy of a partition begins. Offset returns 0 if p is nil, or if the partition was added after p
// was stored.
func (p *Point) Offset(partition int32) int64 {
	if p == nil || partition < 0 || int(partition) >= len(p.Offsets) {
		return 0
	}
	return p.Offsets[partition]
}

// Of returns the offset below which topics.begin_at skipped a partition's records. Of returns 0 if no records were skipped, or if the
// ledger note can't be read.
func Of(v ledger.Notes, r *ledger.PartitionState) int64 {
	if p, _ := Local.Shared(v, r.Topic); p != nil && p.Cluster == r.SourceCluster && p.TopicID == r.SourceTopicID {
		return p.Offset(r.Partition)
	}
	return 0
}
