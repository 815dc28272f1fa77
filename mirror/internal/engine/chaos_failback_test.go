package engine

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

const roundsSeeds, compactedSeeds = 12, 6

// Random rounds of failover, failback and drills between two clusters, with owners killed at any time, elections and lost connections on
// both sides: after each alignment both virtual logs are equal, without an unclean election nothing is truncated after phase one, and
// epochs shown never fall.
func TestRandomRounds(t *testing.T) {
	eachSeed(t, 0, roundsSeeds, cleanRounds)
}

// The same with unclean elections, on the side that is written to and on the
// one that mirrors: both logs are equal all the same.
func TestRandomRoundsUnclean(t *testing.T) {
	eachSeed(t, 0, roundsSeeds, uncleanRounds)
}

// lose is an unclean election that takes some of the newest batches.
func (s *site) lose(r *rand.Rand) {
	s.phys.with("t", 0, func(l *fakeLog) {
		if n := len(l.batches); n > 0 {
			l.truncate(l.batches[max(0, n-1-r.IntN(4))].BaseOffset())
		}
		l.epoch++
		l.chain = l.chain.Assign(l.epoch+1, l.end())
	})
	s.elect()
}

// The same with a compacted topic, which is rebuilt after each truncation. In the end, the visible records are followed by nothing that a
// cleaner would keep in their place, also when the other side then mirrors this log (H1, H15).
func TestRandomRoundsCompacted(t *testing.T) {
	eachSeed(t, 0, compactedSeeds, compactedRounds)
}

func cleanRounds(t testing.TB, seed uint64) {
	randomRounds(t, rand.New(rand.NewPCG(seed, 1)), false, false)
}

func uncleanRounds(t testing.TB, seed uint64) {
	randomRounds(t, rand.New(rand.NewPCG(seed, 2)), true, false)
}

func compactedRounds(t testing.TB, seed uint64) {
	randomRounds(t, rand.New(rand.NewPCG(seed, 4)), seed%2 == 1, true)
}

func randomRounds(t testing.TB, r *rand.Rand, unclean, compacted bool) {
	a, b := newSite(t, "A"), newSite(t, "B")
	for _, s := range []*site{a, b} {
		s.tuning.RetryAttempts = 1 << 20
		s.tuning.BumpStep = 7
		s.unclean.Store(unclean)
		s.compact, s.watches = compacted, true
	}
	shown := map[*site]int32{}
	rises := func(s *site) {
		if s.part() == nil {
			return
		}
		e := s.shownEpoch()
		require.GreaterOrEqual(t, e, shown[s], "%s: the epoch shown fell", s.name)
		shown[s] = e
	}
	writes := func(s *site) {
		for range r.IntN(4) {
			s.write(1 + r.IntN(3))
			if r.IntN(4) == 0 {
				s.elect()
			}
			if unclean && r.IntN(5) == 0 {
				s.lose(r)
			}
		}
	}
	disturb := func(m, src *site) {
		time.Sleep(time.Duration(r.IntN(2000)) * time.Microsecond) // so that it meets the mirror in the middle of its work
		switch r.IntN(6) {
		case 0:
			m.run() // another owner
		case 1:
			m.phys.dropConns()
		case 2:
			m.elect()
		case 4:
			if unclean {
				m.lose(r)
			}
		case 3:
			src.phys.dropConns()
			src.proxy.dropConns()
		}
		m.meta()
		rises(m)
	}
	// An election may take all that the source had. The mirror then keeps its records until it is told otherwise.
	advised := func(m *site) bool {
		rec, c := m.rec(), m.part().Command
		lost := unclean && rec.State == epoch.StateFailed && rec.Causes.LostRecords
		if lost && (c == nil || c.Seq <= rec.CommandSeq) {
			m.command(ledger.Command{Recover: true, DiscardLocal: true, At: time.Now()})
		}
		return lost
	}
	equal := func(m, src *site) {
		t.Helper()
		for end := time.Now().Add(patience); ; time.Sleep(3 * time.Millisecond) {
			m.meta()
			same := !advised(m) && m.rec().State == epoch.StateMirroring && m.content() == src.content()
			if same && !compacted {
				break
			}
			if same && m.rec().Shadow == nil && len(m.deadBehind()) == 0 {
				// A compacted log must also be rebuilt, and have no hidden record after a visible one.
				break
			}
			if time.Now().After(end) {
				t.Fatalf("dead %v %s %s %q:\n%s\n%s shows:\n%s\nlog %+v", compacted && len(m.deadBehind()) > 0,
					m.name, m.rec().State, m.rec().Error, m.content(), src.name, src.content(), *m.part().Log)
			}
		}
		if !unclean {
			m.neverWas(epoch.StateULERecovery)
		}
		rises(m)
	}
	active, mirror := a, b
	writes(active)
	mirror.mirrors(active)
	for range 5 {
		for range r.IntN(5) {
			writes(active)
			disturb(mirror, active)
		}
		if r.IntN(2) == 0 {
			equal(mirror, active)
		}
		mirror.meta()
		// A failover is the other advice after a loss.
		if rec := mirror.rec(); rec.State == epoch.StateFailed && (!unclean || !rec.Causes.LostRecords) {
			t.Fatalf("%s: %s", mirror.name, rec.Error)
		}
		mirror.want(epoch.StateStopped)
		// Not for ever, because a failover may take longer than the time between two faults.
		for range 50 {
			if mirror.rec().State == epoch.StateStopped {
				break
			}
			disturb(mirror, active)
			time.Sleep(time.Duration(r.IntN(4)) * time.Millisecond)
		}
		eventually(t, "STOPPED", func() bool { mirror.meta(); return mirror.rec().State == epoch.StateStopped })
		rises(mirror)
		writes(mirror)
		writes(active)
		if r.IntN(3) > 0 {
			active, mirror = mirror, active
		}
		discard := mirror.part() == nil
		mirror.mirrors(active)
		if discard { // nothing may be shared, when nothing was mirrored
			mirror.stopped()
		}
		if mirror.rec().State == epoch.StateStopped {
			mirror.command(ledger.Command{Desired: epoch.StateMirroring, DiscardLocal: true})
		}
		for range r.IntN(3) {
			disturb(mirror, active)
			time.Sleep(time.Duration(r.IntN(4)) * time.Millisecond)
		}
		equal(mirror, active)
	}
}
