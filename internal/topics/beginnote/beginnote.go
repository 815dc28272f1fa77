// Package beginnote keeps the offsets at which the copy of a topic begins, if that is not the source's log start
// (topics.begin_at).
package beginnote

import "github.com/lockstep-kafka/lockstep/internal/ledger"

var (
	// Here holds where this cluster's copy begins.
	Here = ledger.Declare[Point]("begin", ledger.PerTopic, "9ad428f")
	// There holds where the source's copy of a topic of this cluster has begun.
	There = ledger.Declare[Point]("begin-there", ledger.PerTopic, "9ad428f")
	// Decided holds the choice of topics for which the beginnings were decided.
	Decided = ledger.Declare[Selection]("begin-decided", ledger.PerMirror, "9ad428f")
)

// Point is where the copy of a topic begins.
type Point struct {
	Cluster string    `json:"cluster"` // of the original
	TopicID ledger.ID `json:"topicId"` // of the original
	Offsets []int64   `json:"offsets"` // by partition
}

// Selection is a mirror's choice of topics when its points were decided. A topic that it matches and that has no point
// has appeared since, and is copied whole.
type Selection struct {
	Include []string `json:"include"`
	Exclude []string `json:"exclude,omitempty"`
}

// Offset returns where a partition begins. It is 0 if p is nil, and for a partition that was added later.
func (p *Point) Offset(partition int32) int64 {
	if p == nil || partition < 0 || int(partition) >= len(p.Offsets) {
		return 0
	}
	return p.Offsets[partition]
}

// Of returns the offset below which a partition's records were left out on purpose, or 0. If the note can't be read,
// nothing is left out.
func Of(v ledger.Notes, r *ledger.PartitionState) int64 {
	if p, _ := Here.Shared(v, r.Topic); p != nil && p.Cluster == r.SourceCluster && p.TopicID == r.SourceTopicID {
		return p.Offset(r.Partition)
	}
	return 0
}
