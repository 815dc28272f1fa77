package mirror

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// The states of a topic as a whole, when it isn't mirrored as its mirror wants.
const (
	TopicFailed     = topics.StateFailed     // refused, with the reason; tried again at each sync
	TopicExcluded   = topics.StateExcluded   // left out although topics.include matches it
	TopicUnselected = topics.StateUnselected // mirrored before and no longer selected; read-only
	// TopicSourceDeleted is a copy whose original the source has deleted. It is read-only.
	TopicSourceDeleted = topics.StateSourceDeleted
)

// TopicStatus is a topic that isn't mirrored, and why.
type TopicStatus struct {
	Mirror, Topic string
	State         string
	Reason        string // the short word of a TopicFailed
	Text          string
	// Replaced says that the source surely has another topic under this name. The ledger notes that once all its brokers agree.
	Replaced bool
	// Passing says that the cause ends by itself, as a broker's restart does. The mirror soon tries again.
	Passing bool
}

// maxTopicRows bounds how many of them are listed.
const maxTopicRows = 1000

// Topics lists the topics that this instance's newest syncs did not mirror, failed
// ones first. left counts those that did not fit into the list.
func (m *Manager) Topics() (rows []TopicStatus, left int) {
	for _, s := range m.sources {
		for _, row := range s.topics.Unmirrored() {
			rows = append(rows, TopicStatus(row))
		}
	}
	rank := map[string]int{TopicFailed: 0, TopicSourceDeleted: 1, TopicUnselected: 1, TopicExcluded: 2}
	slices.SortFunc(rows, func(a, b TopicStatus) int {
		return cmp.Or(rank[a.State]-rank[b.State], cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Mirror, b.Mirror))
	})
	left = len(rows) - maxTopicRows
	if left > 0 {
		return rows[:maxTopicRows], left
	}
	return rows, 0
}

// Unselected reports whether a partition's topic is [TopicUnselected]. No instance
// mirrors it then, whatever its state says.
func (m *Manager) Unselected(r *ledger.PartitionState) bool {
	s := m.source(r.Mirror)
	return s != nil && s.topics.Unselected(r)
}

// Echoes reports whether a mirror's source copies a topic from this destination. It goes by the source's ledger as read after
// since, and is false if that can't be read.
func (m *Manager) Echoes(ctx context.Context, mirror, topic string, since time.Time) bool {
	s := m.source(mirror)
	return s != nil && s.topics.Echoes(ctx, topic, since)
}
