//go:build long

package e2e_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// ledgerTally sorts one ledger's live entries. Each key and each byte is counted either as something that must not grow, or as something
// that is kept on purpose for longer than the life lasts. life_kept_long_test.go checks the latter against the events.
type ledgerTally struct {
	site    *lifeSite
	figures lifeFigures

	deletionNotes map[string]int // the notes client-deleted, by what was deleted
	hidden        []string       // the topics with a hidden copy
	archives      []string       // the topics that hold the records of deleted ones
	needs         map[string]bool
	slotsUsed     map[string]int
}

func (l *ledgerTally) add(name string, n int, noise lifeFigure) {
	name = fmt.Sprintf("ledger on %s: %s", l.site.name, name)
	noise.value = l.figures[name].value + float64(n)
	l.figures[name] = noise
}

func (l *ledgerTally) keep(name string, n int) { l.add("kept: "+name, n, lifeFigure{accounted: true}) }

// measureLedgers adds the figures of both ledgers, and checks what they keep on purpose.
func (s *standbyLife) measureLedgers(figures lifeFigures, round int) {
	var tallies []*ledgerTally
	for _, site := range s.sites() {
		l := &ledgerTally{site: site, figures: figures, deletionNotes: map[string]int{}, needs: map[string]bool{}, slotsUsed: map[string]int{}}
		for key, value := range s.liveEntries(site, round) {
			l.add("all keys", 1, lifeFigure{accounted: true})
			l.add("all bytes", len(key)+len(value), lifeFigure{accounted: true})
			s.tally(l, key, value)
		}
		// It is chance which kinds of change go through a front in a round.
		l.add("different needs", len(l.needs), lifeFigure{share: 0.25})
		tallies = append(tallies, l)
	}
	s.checkKeptDeletions(tallies)
}

func (s *standbyLife) tally(l *ledgerTally, key string, value json.RawMessage) {
	parsed, err := ledger.ParseKey([]byte(key))
	require.NoError(s, err)
	kind, id := kindOfEntry(key, parsed)
	size := len(key) + len(value)
	switch kind {
	case "client-deleted":
		l.deletionNotes[deletedThing(id)]++
		l.keep("keys of client-deleted", 1)
		l.keep("bytes of client-deleted", size)
		return
	case "hidden":
		l.hidden = append(l.hidden, id)
	case "archive":
		l.archives = append(l.archives, id)
	}
	topic, _, _ := strings.Cut(id, "/")
	if kind == "archive" || slices.Contains(s.deletions.topics, topic) {
		l.keep("keys of deleted topics", 1)
		l.keep("bytes of deleted topics", size)
		return
	}

	l.add("other bytes", size-s.keptBytes(l, kind, key, value), lifeFigure{share: 0.15})
	// These kinds have a fixed number of keys, which come into use one by one: one for each share of the mirroring, or each shard.
	slots := map[string]int{
		"groups-reach":    ledger.Partitions,
		"switch-complete": ledger.Partitions,
		"a":               ledger.ACLShards,
		"entity-configs":  32,
	}[kind]
	if slots > 0 {
		l.slotsUsed[kind]++
		assert.LessOrEqual(s, l.slotsUsed[kind], slots, "the keys of %s", kind)
		l.keep("keys of shares and shards", 1)
		return
	}

	// A kind of entry may come into use late, and so appear once for each instance or each partition.
	perKind := lifeFigure{plus: float64(len(s.instances)), detail: true}
	if slices.Contains(lastingTopics(), topic) {
		perKind.plus = workloadPartitions + 3*lastingPartitions
	}
	l.add("other keys, "+kind, 1, perKind)
	l.add("other keys", 1, lifeFigure{share: 0.15})
}

// kindOfEntry returns a note's subject or the prefix of another entry, and the rest of the key.
func kindOfEntry(key string, parsed ledger.Key) (kind, id string) {
	if parsed.Kind == ledger.KindPartitionState {
		return "state", key
	}
	kind, id, _ = strings.Cut(strings.TrimPrefix(key, "n//"), "/")
	kind, _, _ = strings.Cut(kind, ".")
	return kind, strings.TrimPrefix(id, "/")
}

// liveEntries returns the newest value of each key of a cluster's ledger that has not been deleted.
func (s *standbyLife) liveEntries(site *lifeSite, round int) map[string]json.RawMessage {
	entries := map[string]json.RawMessage{}
	for p := range int32(ledger.Partitions) {
		records, err := oracle.Dump(s.ctx, site.kafka.Bootstrap(), ledger.Topic, p, oracle.ReadCommitted)
		require.NoError(s, err)
		for _, r := range records {
			entries[string(r.Key)] = r.Value
			if r.Value == nil {
				delete(entries, string(r.Key))
			}
		}
	}
	assert.Contains(s, entries, ledger.InstanceKey(site.lasting.id))
	text, err := json.Marshal(entries)
	require.NoError(s, err)
	require.NoError(s, os.WriteFile(filepath.Join(s.logs, fmt.Sprintf("life-ledger-%s-%d.json", site.name, round)), text, 0o644))
	return entries
}
