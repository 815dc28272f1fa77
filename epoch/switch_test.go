package epoch_test

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
)

// The model has a Lockstep in front of each cluster and one partition. The one at the destination decides. Every write
// to a ledger and every message to the peer lands at any later time, or twice, or never. Instances read the state late,
// and start again at any time. The oracle knows nothing of states: it only follows the acknowledged records.

type switchSite struct {
	states    []epoch.Switch // the winners, by Seq
	instances [2]switchInstance
	records   []int
	stopped   bool
	mark      int64
	command   int64 // the number of the last command obeyed
}

func (s *switchSite) state() epoch.Switch { return s.states[len(s.states)-1] }

func (s *switchSite) store(next epoch.Switch) bool {
	wins := next.Seq == int64(len(s.states))
	if wins {
		s.states = append(s.states, next)
	}
	return wins
}

func (s *switchSite) acknowledged() bool {
	return !slices.ContainsFunc(s.instances[:], func(i switchInstance) bool { return i.acked < s.state().Seq })
}

type switchInstance struct {
	seen  epoch.Switch
	acked int64
}

type switchModel struct {
	t        require.TestingT
	rand     *rand.Rand
	sites    [2]*switchSite // by side
	flying   []func()
	written  []int // the acknowledged records
	switches int
}

func newSwitchModel(t require.TestingT, seed uint64) *switchModel {
	return &switchModel{t: t, rand: rand.New(rand.NewPCG(seed, 0)), sites: [2]*switchSite{
		{states: []epoch.Switch{{}}, stopped: true},
		{states: []epoch.Switch{{}}},
	}}
}

func (m *switchModel) send(f func()) { m.flying = append(m.flying, f) }

func (m *switchModel) land(faults bool) {
	if len(m.flying) == 0 {
		return
	}
	n := m.rand.IntN(len(m.flying))
	f := m.flying[n]
	if !faults || m.rand.IntN(4) > 0 {
		m.flying = slices.Delete(m.flying, n, n+1)
	}
	if !faults || m.rand.IntN(10) > 0 {
		f()
	}
}

// command sends a failover or a failback. A failback hides the records that the other side doesn't have, and a failover catches up first.
func (m *switchModel) command(side epoch.Side, stop bool, mark int64) {
	s, number := m.sites[side], m.sites[side].command+1
	if stop {
		number++
	}
	m.send(func() {
		if number > s.command {
			if !stop || !s.stopped {
				s.records = slices.Clone(m.sites[side.Other()].records)
			}
			s.command = number
			s.stopped = stop
			s.mark = mark
		}
	})
}

// drive takes the next step of an attempt, as the driver does.
func (m *switchModel) drive() {
	own, peer := m.sites[epoch.SideDestination], m.sites[epoch.SideSource]
	st := own.state()
	from, to := m.sites[st.Side], m.sites[st.Side.Other()]
	switch {
	case !st.Settled() && st.Step != epoch.SwitchHeld && !own.acknowledged():
	case !st.Settled() && peer.state().LeaderSeq != st.Seq:
		m.tell(st)
	case !st.Settled() && st.Step != epoch.SwitchHeld && !peer.acknowledged():
	case st.Step == epoch.SwitchFenced && (!to.stopped || to.mark != to.state().Seq):
		m.command(st.Side.Other(), true, to.state().Seq)
	case st.Step == epoch.SwitchFenced && len(to.records) != len(from.records):
		m.send(func() { own.store(st.GiveUp()) })
	case st.Step == epoch.SwitchFenced && from.mark == 0:
		m.command(st.Side, true, from.state().Seq)
	default:
		m.send(func() {
			if own.store(st.Next()) && st.Step == epoch.SwitchHeld {
				m.switches++
			}
		})
	}
}

func (m *switchModel) tell(st epoch.Switch) {
	peer := m.sites[epoch.SideSource]
	m.send(func() {
		if next, news := peer.state().Follow("destination", st); news {
			m.send(func() { peer.store(next) })
		}
	})
}

// upkeep acts on the state that an instance has seen, however old that is.
func (m *switchModel) upkeep(side epoch.Side, st epoch.Switch, impatient bool) {
	s := m.sites[side]
	switch {
	case st.Restarts(s.mark) && s.stopped:
		m.command(side, false, st.Seq)
	case side == epoch.SideSource:
	case st.Settled():
		m.tell(st)
	case impatient:
		m.send(func() { s.store(st.GiveUp()) })
	}
}

func (m *switchModel) writable(side epoch.Side) bool {
	s := m.sites[side]
	return s.stopped && slices.ContainsFunc(s.instances[:], func(i switchInstance) bool { return i.seen.Writable(s.mark) })
}

func (m *switchModel) step() {
	side := epoch.Side(m.rand.IntN(2))
	s := m.sites[side]
	i := &s.instances[m.rand.IntN(2)]
	switch n := m.rand.IntN(100); {
	case n < 15:
		m.drive()
	case n < 50:
		m.land(true)
	case n < 65: // the instance reads some of the ledger
		i.seen = s.states[i.seen.Seq+m.rand.Int64N(s.state().Seq-i.seen.Seq+1)]
	case n < 70: // it dies, and reads all before it serves again
		i.seen = s.state()
	case n < 80:
		if seq := i.seen.Seq; i.acked != seq {
			m.send(func() { i.acked = seq })
		}
	case n < 88:
		m.upkeep(side, i.seen, m.rand.IntN(30) == 0)
	case m.writable(side):
		require.Equal(m.t, m.written, s.records, "the %v takes a write without having all earlier ones", side)
		s.records = append(s.records, len(m.written))
		m.written = append(m.written, len(m.written))
	}
}

func (m *switchModel) check() {
	require.False(m.t, m.writable(epoch.SideSource) && m.writable(epoch.SideDestination), "both clusters take writes")
	own := m.sites[epoch.SideDestination]
	for _, i := range own.instances {
		require.False(m.t, i.seen.Passes(true) && i.seen.Side != own.state().Side, "a front shows the cluster that clients have left")
	}
}

// heal ends the faults. No driver runs, so upkeep alone must make one side writable and the other its mirror.
func (m *switchModel) heal() {
	for range 6 {
		for side, s := range m.sites {
			for n := range s.instances {
				s.instances[n].seen = s.state()
			}
			m.upkeep(epoch.Side(side), s.state(), true)
			for len(m.flying) > 0 {
				m.land(false)
				m.check()
			}
		}
	}
	st := m.sites[epoch.SideDestination].state()
	require.True(m.t, st.Passes(false), "the fronts stay shut")
	require.True(m.t, m.writable(st.Side), "no cluster takes writes")
	require.False(m.t, m.sites[st.Side.Other()].stopped, "the mirror stays stopped")
	require.Equal(m.t, m.written, m.sites[st.Side].records)
}

func TestW6W8W12SwitchHistories(t *testing.T) {
	switches := 0
	histories.Check(t, func(t *rapid.T) {
		m := newSwitchModel(t, rapid.Uint64().Draw(t, "seed"))
		for range m.rand.IntN(6000) {
			m.step()
			m.check()
		}
		m.heal()
		switches += m.switches
	})
	require.Greater(t, switches, 100, "the histories hardly ever get through a switch")
}

func TestSwitchStates(t *testing.T) {
	st := epoch.Switch{}
	for _, want := range []struct {
		state                                string
		leased, unleased, writable, restarts bool
	}{
		{"ARMED", true, false, false, false},
		{"FENCED", false, false, false, false},
		{"HELD", false, false, false, false},
		{"POINTED", true, true, true, false},
		{"ARMED", true, false, true, false},
		{"FENCED", false, false, false, false},
		{"HELD", false, false, false, false},
		{"FREE", true, true, false, true},
	} {
		st = st.Next()
		require.Equal(t, want.state, st.State())
		require.Equal(t, []bool{want.leased, want.unleased, want.writable, want.restarts},
			[]bool{st.Passes(true), st.Passes(false), st.Writable(2), st.Restarts(2)}, "state %d", st.Seq)
		require.False(t, st.Restarts(0), "a switch never starts what an operator has stopped")
	}
}

func TestSwitchWithoutThePeer(t *testing.T) {
	leader := epoch.Switch{}.Next()
	peer, _ := epoch.Switch{}.Follow("B", leader)
	mark := peer.Seq

	leader = leader.SourceLost().Next().Next().Next()
	peer, news := peer.Follow("B", leader)
	require.True(t, news)
	require.False(t, peer.Writable(mark))
	require.False(t, peer.Restarts(mark), "a start would cut the records that the leader never got")

	peer = peer.SourceLost().Next().Next().Next()
	require.True(t, peer.Writable(mark))
	for _, told := range []epoch.Switch{leader.Next(), leader.Next().GiveUp()} {
		_, news = peer.Follow("B", told)
		require.False(t, news, "a peer that has taken over must not hand its clients' records to a leader that returns")
	}
}
