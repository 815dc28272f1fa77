package ledger

import (
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNotes(t *testing.T) {
	onCluster(t, func(t testing.TB) {
		c := newCluster(t)
		c.ensure()
		ctx, v := c.ctx(), c.view(ViewOptions{})
		w := c.writer(v)
		require.NoError(t, v.WaitReady(ctx))
		s, other := Declare[string]("s", PerMirror, ""), Declare[string]("other", PerMirror, "")
		a, b := s.New("orders/3", "a"), s.New("x", "b")
		require.NoError(t, w.PutNotes(ctx, b, a, other.New("x", "c")))
		require.Equal(t, []*Note{a, b}, s.All(v))
		require.Empty(t, v.Topics())
		require.Equal(t, []*Note{s.Tombstone("x")}, s.Expired(v, func(_ string, value *string) bool { return *value == "b" }))

		require.NoError(t, w.PutNotes(ctx, b.Tombstone()))
		gone, err := s.Get(v, "x")
		require.True(t, gone == nil && err == nil)
		require.ErrorContains(t, w.PutNotes(ctx, s.New("x", strings.Repeat("x", MaxNoteBytes))), "at most")
		require.ErrorContains(t, w.PutNotes(ctx, Declare[float64]("s", PerMirror, "").New(a.ID, math.NaN())),
			"NaN", "it must not delete the note")

		// A note is in the same ledger partition as the partition state with its id. A note that can't be read is an error, never an
		// absence.
		n := PartitionOf("orders", 3)
		require.NoError(t, v.WaitFor(ctx, n, c.put(n, a.Key(), []byte(`{"v":2,"value":"a"}`))+1))
		_, err = s.Get(v, a.ID)
		require.ErrorIs(t, err, ErrNewer)
		require.Empty(t, s.Expired(v, func(string, *string) bool { return true }))
		require.ErrorContains(t, w.PutNotes(ctx, a), "not overwritten")

		// A topic is closed, whether its note has an unknown field or an unknown format.
		for topic, value := range map[string]string{"field": `{"v":1,"value":{"later":1}}`, "format": `{"v":2,"value":{}}`} {
			n := PartitionFor(topic, Partitions)
			require.NoError(t, v.WaitFor(ctx, n, c.put(n, DetachedNote.Tombstone(topic).Key(), []byte(value))+1))
			d, ok := v.index.notes.detached.topics.Load(topic)
			require.True(t, ok && d.(*Detachment).Step == Rewriting, topic)
		}
	})
}

type oneNote struct{ n *Note }

func (o oneNote) Note(string, string) *Note { return o.n }

func TestSubjects(t *testing.T) {
	s := Declare[RewrittenLog]("a.*.b", PerTopic, "").With("7")
	n := s.New("orders/3", RewrittenLog{Lineage: "<", Gen: 2})
	e, err := EntryOf(n)
	require.NoError(t, err)
	require.Equal(t, Entry{"n//a.7.b/orders/3", []byte(`{"v":1,"value":{"lineage":"\u003c","gen":2}}`)}, e)
	require.True(t, n.matches("a.*.b") && !n.matches("a.*.c") && !n.matches("b.*"))

	own, _ := s.Get(oneNote{n}, n.ID)
	first, _ := s.Shared(oneNote{n}, n.ID)
	second, _ := s.Shared(oneNote{n}, n.ID)
	require.Equal(t, own, first)
	require.True(t, own != first && first == second)

	later := oneNote{&Note{Value: []byte(`{"gen":2,"later":1}`)}}
	_, err = s.Shared(later, "")
	require.ErrorContains(t, err, "later")
	value, err := s.Loose().Value(later, "")
	require.NoError(t, err)
	require.Equal(t, RewrittenLog{Gen: 2}, value)
}
