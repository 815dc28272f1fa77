package gates_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/gates"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
)

// tieredSource is a ledger which says that every topic is tiered on the source.
type tieredSource struct{ gates.Ledger }

func (l tieredSource) Note(subject, id string) *ledger.Note {
	if subject == confignote.TopicNote.Name() {
		return confignote.TopicNote.New(id, confignote.Topic{Own: map[string]string{confignote.RemoteStorage: "true"}})
	}
	return l.Ledger.Note(subject, id)
}

func TestWhatStaysBehindIsNamed(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 2)
		r.Ledger = tieredSource{r}
		users := []string{"a", "b", "c", "d", "e"}
		for _, name := range users {
			r.src.user(name)
		}
		all := r.run()
		gate := func(name string) switchover.Gate {
			return all[slices.IndexFunc(all, func(g switchover.Gate) bool { return g.Name == name })]
		}
		for _, name := range users {
			require.Contains(t, gate("users").Text, `"`+name+`" with SCRAM-SHA-256`)
		}
		require.Equal(t, switchover.Warning, gate("tiered topics").Level)
		require.Contains(t, gate("tiered topics").Text, "1 topic (orders)")
	})
}
