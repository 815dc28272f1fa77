package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
)

func (s *site) notes(n *ledger.Note) {
	s.store.mu.Lock()
	defer s.store.mu.Unlock()
	s.store.notes = append(s.store.notes, n)
}

// The copy's later start is no deletion, until it moves.
func TestAFailbackKeepsWhatTheCopyLeftOut(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		a.write(2)
		a.write(2)
		b.mirrors(a)
		b.shows(offsets(0, 4, 0))
		b.stopped()
		b.write(2)
		b.startAt(3)
		a.notes(beginnote.Remote.New("t", beginnote.Point{Offsets: []int64{3}}))
		a.mirrors(b)
		eventually(t, "the failback", func() bool { return a.part() != nil && a.part().Tail().Position == 6 })
		eventually(t, "the source's start is heard", func() bool { return a.eng.Partition("t", 0).Status().SourceStart == 3 })
		require.Zero(t, a.eng.Partition("t", 0).pipe.Snapshot().AllowedStart)
		require.Zero(t, a.rec().Log.Start)
		b.startAt(4)
		a.startsAt(4)
	})
}

// Nothing tells whether the source's start is a deletion, so the records below it stay.
func TestAFailbackKeepsAllIfTheBeginningIsUnreadable(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		a.write(4)
		b.mirrors(a)
		b.shows(offsets(0, 4, 0))
		b.stopped()
		b.write(2)
		b.startAt(3)
		a.notes(&ledger.Note{Subject: beginnote.Remote.Name(), ID: "t", Value: []byte(`{"later":1}`)})
		a.mirrors(b)
		eventually(t, "the failback", func() bool { return a.part() != nil && a.part().Tail().Position == 6 })
		eventually(t, "the source's start is heard", func() bool { return a.eng.Partition("t", 0).Status().SourceStart == 3 })
		require.Zero(t, a.eng.Partition("t", 0).pipe.Snapshot().AllowedStart)
		require.Zero(t, a.rec().Log.Start)
	})
}

// startAt moves the log start of a stopped site.
func (s *site) startAt(start int64) {
	s.stop()
	next := s.rec().Next()
	next.Log.Start = start
	require.NoError(s.t, s.store.Put(s.t.Context(), next))
	s.show()
}
