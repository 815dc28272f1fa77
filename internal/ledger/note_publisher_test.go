package ledger

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

const testLifetime = time.Minute

// publishing is an instance whose note holds a text, to which it appends the texts that it inherits.
type publishing struct {
	t       testing.TB
	subject Subject[string]
	p       *Publisher[string]
	text    string
	keep    string // the instance whose note is still needed
	writes  int
}

func newPublishing(t testing.TB, c *cluster, id, text string) *publishing {
	v := c.view(ViewOptions{})
	require.NoError(t, v.WaitReady(c.ctx()))
	i := &publishing{t: t, subject: Subject[string]{name: "texts"}, text: text}
	i.p = NewPublisher(i.subject, PublisherOptions[string]{
		ID:       id,
		View:     v,
		Writer:   c.writer(v),
		Pace:     Pace{Changed: 10 * time.Second, Unchanged: 25 * time.Second, BytesPerSecond: 10_000},
		Lifetime: testLifetime,
		Keep:     func(instance string) bool { return instance == i.keep },
		Inherit: func(_ string, value *string) {
			if value == nil {
				value = new("?")
			}
			if !strings.Contains(i.text, *value) {
				i.text += *value
			}
		},
	})
	return i
}

func (i *publishing) try(ctx context.Context, change Change) error {
	written, err := i.p.Publish(ctx, change, func(time.Time) *Note { return i.subject.New(i.p.o.ID, i.text) })
	if written {
		i.writes++
	}
	return err
}

// stored returns the texts in the ledger, by instance.
func (i *publishing) stored() map[string]string {
	all := map[string]string{}
	for _, n := range i.subject.All(i.p.o.View) {
		all[n.ID], _ = i.subject.Value(i.p.o.View, n.ID) // An unreadable note shows as "".
	}
	return all
}

// publishFor lets the instances publish once a second. Only the first call reports the change.
func publishFor(d time.Duration, change Change, all ...*publishing) {
	for range d / time.Second {
		for _, i := range all {
			require.NoError(i.t, i.try(i.t.Context(), change))
		}
		change = Unchanged
		time.Sleep(time.Second)
	}
}

func withLedger(t *testing.T, f func(testing.TB, *cluster)) {
	bubble.TestUnless(t, false, func(t testing.TB) {
		c := newFake(t)
		c.ensure()
		f(t, c)
	})
}

func TestPublisherKeepsItsPace(t *testing.T) {
	withLedger(t, func(t testing.TB, c *cluster) {
		a := newPublishing(t, c, "a", "A")
		publishFor(20*time.Second, Unchanged, a)
		require.Equal(t, 1, a.writes, "the first note is written at once")
		publishFor(7*time.Second, Unchanged, a)
		require.Equal(t, 2, a.writes, "an unchanged note is renewed")
		publishFor(5*time.Second, Changed, a)
		require.Equal(t, 2, a.writes, "a change waits")
		publishFor(6*time.Second, Unchanged, a)
		require.Equal(t, 3, a.writes, "the change is not forgotten")

		a.text = strings.Repeat("A", 200_000)
		publishFor(time.Second, UrgentChange, a)
		require.Equal(t, 4, a.writes, "an urgent change doesn't wait")
		publishFor(15*time.Second, UrgentChange, a)
		require.Equal(t, 4, a.writes, "a large note waits even so")
		publishFor(6*time.Second, Unchanged, a)
		require.Equal(t, 5, a.writes)
	})
}

func TestPublisherWritesADeletedNoteAgain(t *testing.T) {
	withLedger(t, func(t testing.TB, c *cluster) {
		a := newPublishing(t, c, "a", "A")
		publishFor(time.Second, Unchanged, a)
		require.NoError(t, a.p.o.Writer.PutNotes(t.Context(), a.subject.Tombstone("a")))
		publishFor(time.Second, Unchanged, a)
		require.Equal(t, map[string]string{"a": "A"}, a.stored())
	})
}

func TestPublisherDeletesANoteThatNoLongerFits(t *testing.T) {
	withLedger(t, func(t testing.TB, c *cluster) {
		a := newPublishing(t, c, "a", "A")
		publishFor(time.Second, Unchanged, a)
		a.text = strings.Repeat("A", MaxNoteBytes)
		require.ErrorIs(t, a.try(t.Context(), UrgentChange), ErrNoteDoesNotFit)
		require.Empty(t, a.stored())
	})
}

func TestPublisherInheritsFromItsPreviousProcess(t *testing.T) {
	withLedger(t, func(t testing.TB, c *cluster) {
		publishFor(time.Second, Unchanged, newPublishing(t, c, "a", "old"))
		a := newPublishing(t, c, "a", "new,")
		publishFor(time.Second, Unchanged, a)
		require.Equal(t, map[string]string{"a": "new,old"}, a.stored())
	})
}

func TestPublisherTakesOverOnlyTheNotesThatHaveExpired(t *testing.T) {
	withLedger(t, func(t testing.TB, c *cluster) {
		a := newPublishing(t, c, "a", "A")
		b := newPublishing(t, c, "b", "B")
		unreadable := Subject[int]{name: a.subject.name}.New("unreadable", 7)
		require.NoError(t, a.p.o.Writer.PutNotes(t.Context(), a.subject.New("ended", "E"), a.subject.New("needed", "N"), unreadable))
		a.keep = "needed"
		b.keep = "needed"
		publishFor(testLifetime-10*time.Second, Unchanged, a, b)
		require.Len(t, a.stored(), 5)
		publishFor(20*time.Second, Unchanged, a, b)
		stored := a.stored()
		require.ElementsMatch(t, []string{"a", "b", "needed"}, slices.Collect(maps.Keys(stored)))
		require.Equal(t, "AE?", stored["a"])
		require.NotContains(t, stored["b"], "A")
	})
}

func TestPublisherDeletesNothingUntilItHasStoredWhatItInherited(t *testing.T) {
	withLedger(t, func(t testing.TB, c *cluster) {
		a := newPublishing(t, c, "a", "A")
		large := strings.Repeat("E", MaxNoteBytes-2)
		require.NoError(t, a.p.o.Writer.PutNotes(t.Context(), a.subject.New("ended", large)))
		var err error
		for end := time.Now().Add(2 * testLifetime); err == nil && time.Now().Before(end); time.Sleep(time.Second) {
			err = a.try(t.Context(), Unchanged)
		}
		require.ErrorIs(t, err, ErrNoteDoesNotFit)
		require.Contains(t, a.stored(), "ended")
	})
}

// During an outage of the ledger's cluster, no instance can renew its note.
func TestPublisherTakesNobodyForEndedAfterAnOutage(t *testing.T) {
	withLedger(t, func(t testing.TB, c *cluster) {
		a := newPublishing(t, c, "a", "A")
		b := newPublishing(t, c, "b", "B")
		publishFor(5*time.Second, Unchanged, a, b)
		time.Sleep(testLifetime + time.Second)
		publishFor(5*time.Second, Unchanged, a, b)
		require.Equal(t, map[string]string{"a": "A", "b": "B"}, a.stored())
	})
}
