package wavenote

import (
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// adoptedNote holds the time at which a wave adopted a topic. An adopted topic belongs to the wave although it matches no wave's patterns.
// A wave adopts such a topic when one of its clients creates it on the destination, or is the first to write to it there.
var adoptedNote = ledger.Declare[time.Time]("wave-topic.*", ledger.PerMirror, "14f2fcff")

// Adopt returns the ledger note that assigns a topic to a wave. The note goes to the same ledger partition as the states of the wave's
// switch. So if such a state is written after the note, every instance reads the note first.
func Adopt(wave, topic string) *ledger.Note {
	return adoptedNote.With(topic).New(wave, time.Now().UTC())
}

// HasAdopted reports whether the ledger has a note that assigns the topic to the wave.
func HasAdopted(v ledger.Notes, wave, topic string) bool {
	return adoptedNote.With(topic).Find(v, wave) != nil
}

// JustAdopted returns the wave to which a new topic was assigned within the last minute because the wave's client created it, or "". It
// ignores older assignments, because the configuration may since have given the topic to another wave.
func JustAdopted(v *ledger.View, topic string) string {
	for _, n := range adoptedNote.With(topic).All(v) {
		if at, _ := adoptedNote.Read(n); at != nil && time.Since(*at) < time.Minute {
			// Only a note with a readable time can count as recent. [Adopted] doesn't need the time, and so also includes notes whose time
			// is unreadable.
			return n.ID
		}
	}
	return ""
}

// Adopted returns the topics that belong to a wave because the wave's clients created them, with the wave of each. If two waves have
// created the same topic at once, the wave whose name sorts first gets the topic.
func Adopted(v *ledger.View) map[string]string {
	waves := map[string]string{}
	prefix := adoptedNote.With("").Name()
	for n := range v.EachNote {
		if topic, ok := strings.CutPrefix(n.Subject, prefix); ok && (waves[topic] == "" || n.ID < waves[topic]) {
			waves[topic] = n.ID
		}
	}
	return waves
}

// Tombstones returns the tombstones that delete a wave's notes from the ledger.
func Tombstones(v *ledger.View, wave string) (all []*ledger.Note) {
	for topic, of := range Adopted(v) {
		if of == wave {
			all = append(all, adoptedNote.With(topic).Tombstone(wave), UnwrittenNote.Tombstone(topic))
		}
	}
	return append(all, EndsNote.Tombstone(wave), MoveSetNote.Tombstone(wave), WaveNote.Tombstone(wave))
}
