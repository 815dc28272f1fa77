package mirror

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// The values of [TopicStatus].State. Each says why a topic is not being mirrored.
const (
	TopicFailed     = topics.StateFailed     // refused for the given reason, and retried at each sync
	TopicExcluded   = topics.StateExcluded   // left out although topics.include matches it
	TopicUnselected = topics.StateUnselected // mirrored before and no longer selected; read-only
	// TopicSourceDeleted is a copy whose original the source has deleted. It is read-only, or hidden from clients.
	TopicSourceDeleted = topics.StateSourceDeleted
)

// TopicStatus is an entry in the report on topics that are not being mirrored. It names the topic and gives the reason.
type TopicStatus struct {
	Mirror, Topic string
	State         string
	Reason        string // a short code for the cause if State is TopicFailed, and "hidden" for a hidden copy
	Text          string
	// Replaced is true if the source definitely has a different topic under this name. That fact is stored in the ledger once all of the
	// source's brokers agree.
	Replaced bool
	// Passing is true if the cause is temporary, such as a broker's restart. The mirror retries soon.
	Passing bool
}

// maxTopicRows is the maximum number of topics that [Manager.Topics] lists.
const maxTopicRows = 1000

// Topics lists the topics that are not being mirrored, as found when this instance last checked the sources' topics. Failed topics come
// first. The list's length is limited, and the second result is the number of topics that were left out.
func (m *Manager) Topics() (rows []TopicStatus, left int) {
	for _, s := range m.mirrors {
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

// Unselected reports whether a partition's topic was mirrored before, but is no longer selected by its mirror ([TopicUnselected]). No
// instance mirrors such a partition, whatever its state in the ledger is.
func (m *Manager) Unselected(r *ledger.PartitionState) bool {
	s := m.mirrorByName(r.Mirror)
	return s != nil && s.topics.Unselected(r)
}

// Echoes reports whether a topic is being copied in the opposite direction, from the named mirror's destination to its source. It reads the
// source's ledger at least up to the given time, and returns false if that ledger can't be read.
func (m *Manager) Echoes(ctx context.Context, mirror, topic string, since time.Time) bool {
	s := m.mirrorByName(mirror)
	return s != nil && s.topics.WouldLoop(ctx, topic, since)
}
