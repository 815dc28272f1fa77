//go:build long

package e2e_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/topics/archive"
)

// lifeDeletions records what the life has deleted.
type lifeDeletions struct {
	topics []string // once for each deletion
	groups []string
	// expiries holds the times at which the lowered retention had removed the old records of expiringTopic.
	expiries []time.Time
}

// noteDeletion records that the fronts have seen deletions, of each of which the cluster in use keeps a note for a week.
func (s *standbyLife) noteDeletion(throughFront bool, thing string, names ...string) {
	if !throughFront {
		return
	}
	for _, name := range names {
		s.inUse.witnessed[name+" "+thing] = thing
	}
}

// deletedThing returns what the id of a note client-deleted is about.
func deletedThing(id string) string {
	thing, _, _ := strings.Cut(id, ":")
	if slices.Contains([]string{"records", "offsets", "acl", "quotas"}, thing) {
		return thing
	}
	return "topic" // The id begins with the topic's.
}

// checkKeptDeletions requires exactly one note for each deletion through a front, and exactly one hidden copy or archive for each deleted
// topic. The brokers must have these and no further topics.
func (s *standbyLife) checkKeptDeletions(tallies []*ledgerTally) {
	kept := 0
	for _, l := range tallies {
		want := map[string]int{}
		for _, thing := range l.site.witnessed {
			want[thing]++
		}
		assert.Equal(s, want, l.deletionNotes, "the notes client-deleted on %s", l.site.name)

		kept += len(l.hidden) + len(l.archives)
		l.keep("hidden copies", len(l.hidden))
		l.keep("archives", len(l.archives))
		cl := s.clientOf(l.site.kafka.Seeds())
		topics, err := topicsOf(s.ctx, cl)
		cl.Close()
		require.NoError(s, err)
		var others []string
		for topic := range topics {
			if !isInternalTopic(topic) {
				others = append(others, topic)
			}
		}
		assert.ElementsMatch(s, slices.Concat(lastingTopics(), l.hidden, l.archives), others, "the topics on %s", l.site.name)
	}
	assert.Equal(s, len(s.deletions.topics), kept, "hidden copies and archives of the deleted topics %v", s.deletions.topics)
}

// isInternalTopic reports whether a topic is one of the few that Kafka or Lockstep need, whatever has been deleted.
func isInternalTopic(topic string) bool {
	return strings.HasPrefix(topic, "__") && !strings.HasPrefix(topic, archive.Prefix)
}

// keptBytes returns how many bytes of an entry don't count among those that must not grow, because another rule limits them.
func (s *standbyLife) keptBytes(l *ledgerTally, kind, key string, value json.RawMessage) int {
	switch kind {
	case "state":
		return s.checkHistory(l, key, value)
	case "needs":
		s.tallyNeeds(l, value)
		l.keep("bytes of needs", len(value))
	case "status-events":
		var events struct{ Value []json.RawMessage }
		require.NoError(s, json.Unmarshal(value, &events))
		assert.LessOrEqual(s, len(events.Value), 50, "the recent events")
		l.keep("bytes of the last 50 events", len(value))
	case "producers", "producers-saved":
		var table struct {
			Value struct{ Producers map[string]json.RawMessage }
		}
		require.NoError(s, json.Unmarshal(value, &table))
		assert.LessOrEqual(s, len(table.Value.Producers), 256, "the producers in %s", key)
		l.keep("bytes of the last 256 producers", len(value))
	default:
		return 0
	}
	return len(value)
}

// tallyNeeds collects the different needs of all instances. Which instance has seen a need on which cluster is chance, so the notes' bytes
// rise for some rounds although the needs are the same. A need that names a deleted topic or group stays for a week.
func (s *standbyLife) tallyNeeds(l *ledgerTally, value json.RawMessage) {
	var table struct {
		Value struct {
			Rows []struct {
				Kind, Name string
				Value      int64
			}
		}
	}
	require.NoError(s, json.Unmarshal(value, &table))
	for _, row := range table.Value.Rows {
		if slices.Contains(s.deletions.topics, row.Name) || slices.Contains(s.deletions.groups, row.Name) {
			l.keep("needs of deleted topics and groups", 1)
			continue
		}
		l.needs[fmt.Sprint(row)] = true
	}
}

// checkHistory returns the bytes in which a partition's state describes the switches, elections and handovers of the records that the log
// still has. That history can't end before these records do. So it is limited by the events since the log's first record.
func (s *standbyLife) checkHistory(l *ledgerTally, key string, value json.RawMessage) (size int) {
	var state struct{ Spans, Chain, Past, SourcePast []json.RawMessage }
	require.NoError(s, json.Unmarshal(value, &state))
	for _, item := range slices.Concat(state.Spans, state.Chain, state.Past, state.SourcePast) {
		size += len(item) + len(",")
	}
	l.keep("bytes of the logs' histories", size)
	l.keep("spans", len(state.Spans))

	since := s.began
	expiries := s.deletions.expiries
	if strings.HasPrefix(key, expiringTopic+"/") && len(expiries) > 1 {
		// A history is shortened when it next changes, so it may still have what the latest expiry has removed.
		since = expiries[len(expiries)-2].Add(-oldestAfterExpiry)
	}
	limit := 2 // The first start may hand a partition over.
	for _, event := range s.played {
		if event.to.After(since) {
			limit += event.interruptions
		}
	}
	assert.LessOrEqual(s, len(state.Spans), limit, "the spans of %s on %s", key, l.site.name)
	assert.LessOrEqual(s, len(state.Chain), limit, "the leader epochs of %s on %s", key, l.site.name)
	assert.LessOrEqual(s, max(len(state.Past), len(state.SourcePast)), 16, "the former ids of %s on %s", key, l.site.name)
	return size
}
