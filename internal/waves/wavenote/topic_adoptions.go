package wavenote

import (
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// adoptedNote holds that a wave has a topic which no wave names, because one of its clients has created or first written it after their switch.
var adoptedNote = ledger.Declare[time.Time]("wave-topic.*", ledger.PerMirror, "14f2fcff")

// Adopt returns the note that gives a topic to a wave. Whoever has read a later state of the wave's switch has read it too.
func Adopt(wave, topic string) *ledger.Note {
	return adoptedNote.With(topic).New(wave, time.Now().UTC())
}

// HasAdopted reports whether that note exists.
func HasAdopted(v ledger.Notes, wave, topic string) bool {
	return adoptedNote.With(topic).Find(v, wave) != nil
}

// JustAdopted returns the wave that has adopted a topic within the last minute, or "". Later, the file may give it to another.
func JustAdopted(v *ledger.View, topic string) string {
	for _, n := range adoptedNote.With(topic).All(v) {
		if at, _ := adoptedNote.Read(n); at != nil && time.Since(*at) < time.Minute { // the selection needs no readable time
			return n.ID
		}
	}
	return ""
}

// Adopted returns the wave of each such topic. If two waves have created one at once, the one with the lesser name has it.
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

// Tombstones returns those that end a wave.
func Tombstones(v *ledger.View, wave string) (all []*ledger.Note) {
	for topic, of := range Adopted(v) {
		if of == wave {
			all = append(all, adoptedNote.With(topic).Tombstone(wave), UnwrittenNote.Tombstone(topic))
		}
	}
	return append(all, EndsNote.Tombstone(wave), AlongNote.Tombstone(wave), WaveNote.Tombstone(wave))
}
