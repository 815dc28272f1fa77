package sites

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
)

// version is a state together with the proposals that its writer knew of. Copies propose nothing.
type version struct {
	epoch.Switch
	knew  map[int]bool
	claim int // the newest declaration of a lost cluster among them that was made in this ledger, or 0
}

// model holds all that was ever stored in each ledger. An instance may act on any earlier state of the other ledger.
type model struct {
	log  [2][]version
	next int
}

func started() *model {
	m := &model{log: [2][]version{{{}}, {{}}}}
	m.store(First, InitialState(), version{}, true)
	m.copy(Second, m.last(First))
	return m
}

func (m *model) last(c Cluster) version { return m.log[c][len(m.log[c])-1] }

func (m *model) states() States { return States{m.last(First).Switch, m.last(Second).Switch} }

func (m *model) with(c Cluster, theirs version) (s States) {
	s[c], s[c.Other()] = m.last(c).Switch, theirs.Switch
	return s
}

func (m *model) store(c Cluster, next epoch.Switch, theirs version, proposes bool) {
	own := m.last(c)
	v := version{next, map[int]bool{}, own.claim}
	for _, knew := range []map[int]bool{own.knew, theirs.knew} {
		for id := range knew {
			v.knew[id] = true
		}
	}
	if proposes {
		m.next++
		v.knew[m.next] = true
	}
	if next.Claim == next.Seq {
		v.claim = m.next
	}
	m.log[c] = append(m.log[c], v)
}

func (m *model) copy(c Cluster, theirs version) bool {
	next, news := m.with(c, theirs).Copy(c, "other")
	if news {
		m.store(c, next, theirs, false)
	}
	return news
}

// step takes the attempt that c leads one state further. A planned one needs the other ledger's copy of its last state.
func (m *model) step(c Cluster) {
	own := m.last(c)
	if own.Settled() || own.Leader != "" {
		return
	}
	if !own.Lost {
		m.copy(c.Other(), own)
		if m.last(c.Other()).Leader == "" || m.last(c.Other()).LeaderSeq != own.Seq {
			return
		}
	}
	m.store(c, own.Next(), version{}, true)
}

func (m *model) settle() {
	for _, c := range []Cluster{First, Second} {
		for own := m.last(c); !own.Settled() && own.Leader == ""; own = m.last(c) {
			if own.Lost {
				m.step(c)
			} else {
				m.store(c, own.GiveUp(), version{}, true)
			}
		}
	}
	for m.copy(First, m.last(Second)) || m.copy(Second, m.last(First)) {
	}
}

func open(s epoch.Switch) bool { return s.Side == epoch.SideDestination && s.Passes(true) }

func TestW25TwoLedgers(t *testing.T) {
	histories.Check(t, func(t *rapid.T) {
		m, claimed := started(), false
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			c := Cluster(rapid.IntRange(0, 1).Draw(t, "cluster"))
			own, read := m.last(c), m.log[c.Other()]
			theirs := read[max(len(read)-1-rapid.IntRange(0, 6).Draw(t, "age"), 0)]
			s := m.with(c, theirs)
			switch rapid.SampledFrom([]string{"arm", "arm", "step", "step", "step", "step", "step", "step", "copy", "copy", "give up", "claim"}).Draw(t, "do") {
			case "arm":
				if s.Agreed(c.Other()) {
					m.store(c, s.Arm(c), theirs, true)
				}
			case "step":
				m.step(c)
			case "copy":
				if theirs.Settled() {
					m.copy(c, theirs)
				}
			case "give up":
				if !own.Settled() && own.Leader == "" && !own.Lost {
					m.store(c, own.GiveUp(), version{}, true)
				}
			case "claim":
				claimed = true
				m.store(c, s.Claim(c, 1000), theirs, true)
			}
			now := m.states()
			require.False(t, !claimed && open(now[First]) && open(now[Second]), "only a claim lets both clusters take writes")
			for _, c := range []Cluster{First, Second} {
				own, theirs := m.last(c), m.last(c.Other())
				if later, ok := now.Later(); ok && later != c && own.claim > 0 && !theirs.knew[own.claim] {
					require.Equal(t, c, now.ClientsPer(later), "a claim is overruled only by somebody who knew of it")
				}
			}
		}
		m.settle()
		if _, ok := m.states().Later(); !ok {
			first, second := m.last(First), m.last(Second)
			require.True(t, !first.knew[second.claim] && !second.knew[first.claim],
				"only claims that knew nothing of each other need the operator")
			winner := Cluster(rapid.IntRange(0, 1).Draw(t, "winner"))
			m.store(winner, m.states().Claim(winner, 1000), m.last(winner.Other()), true)
			m.settle()
			require.True(t, m.states().Agreed(winner))
		}
		require.True(t, m.states().Agreed(First) || m.states().Agreed(Second), "%+v", m.states())
	})
}

func (m *model) move(to Cluster) {
	m.store(to, m.states().Arm(to), m.last(to.Other()), true)
	for range 3 {
		m.step(to)
	}
	m.settle()
}

func TestOnlyAClaimLeavesAClusterUnfenced(t *testing.T) {
	m := started()
	m.move(Second)
	require.True(t, m.states().Agreed(Second))
	require.False(t, m.last(First).Unfenced)

	was := m.last(Second).Seq
	m.store(First, m.states().Claim(First, 1000), m.last(Second), true)
	m.settle()
	require.True(t, m.states().Agreed(First))
	require.True(t, m.last(Second).Unfenced)
	require.False(t, m.last(Second).Restarts(was), "what clients wrote there is not cut before an operator asks")
}

func TestAClusterThatComesBackEmpty(t *testing.T) {
	for _, empty := range []Cluster{First, Second} {
		for _, clients := range []Cluster{First, Second} {
			m := started()
			m.move(Second)
			if clients == First {
				m.move(First)
			}
			m.log[empty] = []version{{}}
			m.settle()
			require.Equal(t, empty != clients, m.states().Agreed(clients), "it follows by itself, but draws no client")
			require.Equal(t, epoch.SideSource, m.last(empty).Side)

			// The operator has the last word, also without the other ledger.
			m.log[empty] = []version{{}}
			m.store(empty, m.with(empty, version{}).Claim(empty, 1_000_000), version{}, true)
			m.settle()
			require.True(t, m.states().Agreed(empty))
		}
	}
}

func TestStatesOfAnInstallationInTwoParts(t *testing.T) {
	pointed := epoch.Switch{Seq: 4, Attempt: 1, Side: epoch.SideDestination, Raise: 7}
	back := epoch.Switch{Seq: 8, Attempt: 2, Raise: 7}
	for name, c := range map[string]struct {
		s     States
		at    Cluster
		raise int32
	}{
		"failed over without the peer": {States{{}, pointed}, Second, 0},
		"switched":                     {States{{Seq: 4, Attempt: 1, Leader: "id", LeaderSeq: 4}, pointed}, Second, 0},
		"back without a peer":          {States{{}, back}, First, 7},
		"back": {
			States{{Seq: 7, Attempt: 2, Side: epoch.SideDestination, Leader: "id", LeaderSeq: 8}, back},
			First,
			7,
		},
	} {
		if next, news := c.s.Copy(First, "standby"); news {
			c.s[First] = next
		}
		require.True(t, c.s.Agreed(c.at), name)
		require.Equal(t, c.raise, c.s.Raise(c.at), name)
	}
	_, ok := States{{Seq: 1, Attempt: 1, Side: epoch.SideDestination}, pointed}.Later()
	require.False(t, ok, "both parts were told that the other is lost")
}

func TestAClaimCoversAWaveThatOnlyTheLostLedgerHas(t *testing.T) {
	m := started()
	before := m.states()
	claim := before.Claim(Second, 1)
	for !claim.Settled() {
		claim = claim.Next()
	}
	copied, ok := States{before[First], claim}.Copy(First, "second")
	require.True(t, ok)
	for _, mirror := range []epoch.Switch{before[First], copied} {
		for _, wave := range []epoch.Switch{before[First], copied} {
			require.True(t, Covers(claim, mirror, wave))
		}
	}

	moved := States{copied, claim}.Arm(First)
	for !moved.Settled() {
		moved = moved.Next()
	}
	require.False(t, Covers(claim, copied, moved), "the wave has moved since the claim")
	require.False(t, Covers(epoch.Switch{}, copied, moved), "the ledger is new")
}
