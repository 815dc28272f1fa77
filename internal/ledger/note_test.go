package ledger

import (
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
		note := func(subject, id, value string) *Note {
			n, err := NewNote(subject, id, value)
			require.NoError(t, err)
			return n
		}
		a, b := note("s", "orders/3", "a"), note("s", "x", "b")
		require.NoError(t, w.PutNotes(ctx, b, a, note("other", "x", "c")))
		require.Equal(t, []*Note{a, b}, v.Notes("s"))
		require.Empty(t, v.Topics())

		require.NoError(t, w.PutNotes(ctx, &Note{Subject: "s", ID: "x"}))
		require.Nil(t, v.Note("s", "x"))
		require.ErrorContains(t, w.PutNotes(ctx, note("s", "x", strings.Repeat("x", MaxNoteBytes))), "at most")

		// A note lies with the record of its id. One that can't be read is an error, never an absence.
		n := PartitionOf("orders", 3)
		require.NoError(t, v.WaitFor(ctx, n, c.put(n, a.Key(), []byte(`{"v":2,"value":"a"}`))+1))
		require.ErrorIs(t, v.Note("s", a.ID).Read(new(string)), ErrNewer)
		require.ErrorContains(t, w.PutNotes(ctx, a), "not overwritten")
	})
}
