package wavenote

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// WaveNote holds the mirror that a wave is part of.
var WaveNote = ledger.Declare[Wave]("wave", ledger.PerMirror, "7a819430").Loose()

// Wave is the ledger note which says that a wave exists, and which mirror the wave is part of. The note is written after the wave has got a
// copy of the mirror's switch state. It is deleted when the wave has been removed and the mirror has taken all the wave's topics back.
type Wave struct {
	Of string `json:"of"`
}

// MirrorOf returns the mirror that a wave is part of, according to the ledger. If name is not a wave, MirrorOf returns name.
func MirrorOf(v ledger.Notes, name string) string {
	if w, _ := WaveNote.Shared(v, name); w != nil {
		// If the wave's note is unreadable, name doesn't count as a wave. [CanReassign] then returns false, so the wave's topics stay
		// assigned to it.
		return w.Of
	}
	return name
}

// CanReassign reports whether topics can be reassigned between a and b, each of which is a mirror or one of its waves. The clients of both
// must be on the same cluster, and neither may have a switch under way. Otherwise a topic would be separated from its writers.
func CanReassign(v *ledger.View, a, b string) bool {
	x := v.Switch(a)
	y := v.Switch(b)
	if MirrorOf(v, a) != MirrorOf(v, b) {
		// a and b are not parts of the same mirror.
		return false
	}
	return x.Settled() && y.Settled() && x.Side == y.Side
}

// HandlesTopic reports whether the mirror or wave called name is responsible for a topic. The waves' patterns in s decide for a new topic.
// For a topic that is already mirrored, the ledger names a mirror or wave, which stays responsible even if the patterns have changed. So a
// change of configuration never interrupts the mirroring. While a topic is being reassigned, both the old and the new wave are responsible.
func HandlesTopic(v *ledger.View, s *waves.Selection, name, topic string) (has bool) {
	first := v.Partition(topic, 0)
	if first == nil || first.Record == nil {
		return s.OfTopic(topic) == name
	}
	assigned := first.Record.Mirror
	switch {
	case assigned == name:
		return true
	case MirrorOf(v, assigned) != s.Mirror():
		return s.OfTopic(topic) == name
	case s.OfTopic(topic) == name && CanReassign(v, assigned, name):
		return true
	}
	// A topic is reassigned one partition at a time. So name may have some partition of the topic, even if it doesn't have partition 0. A
	// partition's state in the ledger is nil if the state is unreadable.
	v.EachOf(topic, func(p *ledger.Partition) {
		has = has || (p.Record != nil && p.Record.Mirror == name)
	})
	return has
}

// SelectionKey is the key for the hash of a mirror's waves. Each instance stores hashes of its mirrors' configuration in the ledger, and
// this hash is one of them.
const SelectionKey = "waves"

// InstancesWithOtherWaves returns the running instances that are configured with the same mirror as s, but with different waves.
func InstancesWithOtherWaves(v *ledger.View, s *waves.Selection, now time.Time) (ids []string) {
	for _, i := range v.Instances() {
		if theirs, ok := i.Mirrors[s.Mirror()]; ok && now.Before(i.Lease) && theirs[SelectionKey] != s.Digest() {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

// Deleted reports whether an operator's command has deleted a mirror or a wave. The ledger has settings only for the mirrors and waves that
// a command has changed.
func Deleted(v *ledger.View, name string) bool {
	own := v.MirrorSettings(name)
	mirror := v.MirrorSettings(MirrorOf(v, name))
	if own != nil && own.Deleted {
		return true
	}
	// A wave also counts as deleted when its mirror has been deleted.
	return mirror != nil && mirror.Deleted
}

// DisplayName returns the name under which operators see a mirror or a wave. The waves of a deleted mirror are shown under the mirror's
// name.
func DisplayName(v *ledger.View, name string) string {
	if mirror := MirrorOf(v, name); Deleted(v, mirror) {
		return mirror
	}
	return name
}
