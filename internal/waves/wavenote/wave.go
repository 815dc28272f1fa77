package wavenote

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// WaveNote holds the mirror that a wave is cut out of.
var WaveNote = ledger.Declare[Wave]("wave", ledger.PerMirror, "7a819430").Loose()

// Wave is written once the wave's switch has taken over the mirror's state, and removed when the mirror has all of it back.
type Wave struct {
	Of string `json:"of"`
}

// Whole returns the mirror that a wave is cut out of, by the ledger. For any other name it returns that name.
func Whole(v ledger.Notes, name string) string {
	if w, _ := WaveNote.Shared(v, name); w != nil { // nothing changes hands by a note that can't be read
		return w.Of
	}
	return name
}

// Together reports whether topics can be reassigned between a and b, which are a mirror or its waves. The clients of both must be on the
// same cluster (Side), and both must be Settled, which means that no switch is under way. Otherwise a topic would be parted from its
// writers.
func Together(v *ledger.View, a, b string) bool {
	x := v.Switch(a)
	y := v.Switch(b)
	if Whole(v, a) != Whole(v, b) {
		// They are not parts of the same mirror.
		return false
	}
	return x.Settled() && y.Settled() && x.Side == y.Side
}

// Has reports whether a topic is the business of a mirror or of one of its waves. The ledger decides, so that a topic is
// mirrored whatever the file says. While it changes hands, it is the business of both.
func Has(v *ledger.View, s *waves.Selection, name, topic string) (has bool) {
	first := v.Partition(topic, 0)
	if first == nil || first.Record == nil {
		return s.OfTopic(topic) == name
	}
	holder := first.Record.Mirror
	switch {
	case holder == name:
		return true
	case Whole(v, holder) != s.Mirror():
		return s.OfTopic(topic) == name
	case s.OfTopic(topic) == name && Together(v, holder, name):
		return true
	}
	// A topic is reassigned one partition at a time. So name may have another partition, although partition 0 is not its own. Record is a
	// partition's entry in the ledger, and is nil if that can't be read.
	v.EachOf(topic, func(p *ledger.Partition) {
		has = has || (p.Record != nil && p.Record.Mirror == name)
	})
	return has
}

// SelectionKey is the key of a mirror's fingerprint that holds the digest of its waves.
const SelectionKey = "waves"

// Dissenters returns the live instances that declare a mirror with other waves.
func Dissenters(v *ledger.View, s *waves.Selection, now time.Time) (ids []string) {
	for _, i := range v.Instances() {
		if theirs, ok := i.Mirrors[s.Mirror()]; ok && now.Before(i.Lease) && theirs[SelectionKey] != s.Digest() {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

// Deleted reports whether an operator's command has deleted a mirror or a wave. The ledger has settings only for those that a command has
// changed.
func Deleted(v *ledger.View, name string) bool {
	own := v.MirrorSettings(name)
	whole := v.MirrorSettings(Whole(v, name))
	if own != nil && own.Deleted {
		return true
	}
	// A wave also counts as deleted when its mirror has been deleted.
	return whole != nil && whole.Deleted
}

// Shown returns the name under which operators see a mirror or a wave. The waves of a deleted mirror are one with it again.
func Shown(v *ledger.View, name string) string {
	if whole := Whole(v, name); Deleted(v, whole) {
		return whole
	}
	return name
}
