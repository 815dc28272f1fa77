package engine

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
)

// stayedOpen demands that no ledger write since n closed the topic to clients.
func (s *site) stayedOpen(n int) {
	s.t.Helper()
	for _, r := range s.store.written()[n:] {
		require.Equal(s.t, epoch.StateStopped, r.State)
	}
}

// H18 in a failback: the source is a mirror itself, and is reached past its proxy. The failback is refused while the topic is still open to
// its writers, and continues with the proxy's address.
func TestH18FailbackAtBareBrokers(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		b.stopped()
		b.write(2)
		n := len(b.store.written())
		before := b.content()
		b.ledger = func() epoch.SourceRecord {
			return epoch.SourceRecord{Reading: epoch.Unreadable, Err: chunks.ErrBareMirror.Error(), Bare: true}
		}
		b.run()
		b.want(epoch.StateMirroring)
		b.refuses("set source.bootstrap to the addresses of that proxy")
		b.stayedOpen(n)
		b.write(1)
		require.Contains(t, b.content(), before[:len(before)-2])
		b.want(epoch.StateStopped)
		eventually(t, "the reason is forgotten with the next verb", func() bool { return b.rec().Error == "" })
		b.ledger = nil
		b.run()
		b.want(epoch.StateMirroring)
		b.shows("0(0) 1(1)")
		require.Equal(t, a.content(), b.content())
	})
}

// A failback waits while the source is unreachable. The topic stays writable, a loss on the destination is still found (H4), and a failover
// cancels the failback. When the source is back, the failback continues by itself.
func TestFailbackWaitsForTheSource(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := examples(t)
		b.stopped()
		b.write(2)
		n := len(b.store.written())
		var asked atomic.Int64
		var there atomic.Bool
		b.ledger = func() epoch.SourceRecord {
			if there.Load() {
				return epochstate.SourceOf(a.part())
			}
			asked.Add(1)
			return epoch.SourceRecord{Reading: epoch.Unreadable, Err: "reach the source: connection refused"}
		}
		b.run()
		b.want(epoch.StateMirroring)
		eventually(t, "asked again", func() bool { return asked.Load() > 2 })
		eventually(t, "says why", func() bool { st, _ := b.part().Live.Status(); return st.Error != "" })
		b.stayedOpen(n)
		b.elect() // waits until it was looked at
		b.stayedOpen(n)
		b.want(epoch.StateStopped)
		eventually(t, "taken in", func() bool { return b.rec().CommandSeq == b.part().Command.Seq })
		eventually(t, "says nothing more", func() bool { st, _ := b.part().Live.Status(); return st.Error == "" })
		b.stayedOpen(n)
		b.want(epoch.StateMirroring)
		there.Store(true)
		b.shows("0(0) 1(1)")
	})
}

// A partition that is not among the mirror's topics, as the source is away, the topic excluded or refused: it is not closed to writes for a
// failback that nobody would carry out.
func TestFailbackOfWhatIsNotMirrored(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := examples(t)
		b.stopped()
		n := len(b.store.written())
		var sure atomic.Bool
		b.unready = func(string, time.Time) (string, bool) { return "the source has no such topic", sure.Load() }
		b.idle = true
		b.run()
		b.want(epoch.StateMirroring)
		eventually(t, "held", func() bool { st, _ := b.part().Live.Status(); return st.Error != "" })
		b.stayedOpen(n)
		sure.Store(true)
		b.refuses("no such topic")
		b.stayedOpen(n)
		b.command(ledger.Command{Desired: epoch.StateMirroring, DiscardLocal: true})
		b.refuses("no such topic")
		b.stayedOpen(n)
	})
}
