package attempt

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// awaitedAcks returns, by instance id, the latest acknowledgement of each instance that a switch must wait for. These are the instances
// that have a front, and the instances that may still forward writes. A switch from a lost source waits only for the instances with a
// front.
func (s *switchLeader) awaitedAcks(mirror string, lost bool) map[string]ledger.SwitchAck {
	if lost {
		return s.Fronts(mirror)
	}
	out := map[string]ledger.SwitchAck{}
	members := s.View.SwitchAcks(mirror)
	siblings := s.Siblings(mirror) // the other mirrors and waves of the same source

	// A write that an instance has forwarded may still reach the broker for a while after the instance's lease has ended.
	for _, i := range s.View.Instances() {
		if time.Since(i.Lease) < timing.LateWrite {
			out[i.ID] = members[i.ID]
		}
	}

	// The switch also waits for the fronts of the source's other mirrors and waves, because these fronts must begin to refuse requests for
	// the topics that move (W30).
	for _, name := range siblings {
		for id := range s.Fronts(name) {
			out[id] = members[id]
		}
	}

	for _, id := range s.View.FrontsInTerm() {
		out[id] = members[id]
	}

	for id, m := range members {
		switch {
		case m.Front:
			// A front whose lease has expired may still be running, and only be disconnected. If that front missed the switch, both
			// clusters would accept writes (W6).
			out[id] = m
		case len(siblings) > 0 && s.View.Instance(id) == nil:
			// The instance is so new that its acknowledgement has been read from the ledger, but its lease has not. The instance may run a
			// front of another mirror or wave of the same source.
			out[id] = m
		}
	}
	return out
}

// awaitAcks waits until every instance has acknowledged that it has put the switch state st into effect.
func (s *switchLeader) awaitAcks(ctx context.Context, mirror string, st ledger.Switch) (err error) {
	// The fronts' terms are in other partitions of the ledger than the switch's state. A front whose term begins after ARMED reads that
	// state before it opens, so one read to the end is enough (W48).
	if st.Step == epoch.SwitchArmed && !st.Lost {
		// The result is discarded because awaitedAcks reads the same View, which has every earlier term from now on.
		if _, err := s.View.Sync(ctx, time.Now()); err != nil {
			return err
		}
	}
	s.View.UntilSwitch(ctx, func() bool {
		var silent []string
		holdup := ""
		all := s.awaitedAcks(mirror, st.Lost)
		for _, id := range slices.Sorted(maps.Keys(all)) {
			if m := all[id]; m.Seq < st.Seq {
				silent = append(silent, id)
				holdup = cmp.Or(holdup, m.Error)
			} else if m.Error != "" && !st.Settled() {
				err = fmt.Errorf("instance %s can't take part: %s", id, m.Error)
				return true
			}
		}
		switch {
		case len(silent) == 0:
			err = nil
		case st.Step == epoch.SwitchArmed:
			err = noResponseError(silent)
		case holdup != "":
			err = fmt.Errorf("%s; %s", holdup, slowWritesRemedy)
		default:
			err = fmt.Errorf("instance %s could not hold its clients back: it is cut off, or a broker has not answered its clients",
				switchover.FirstFew(silent))
		}
		return err == nil
	})
	return err
}

func noResponseError(silent []string) error {
	return problem.Errorf("instance %s did not answer: upgrade it if it runs an earlier release, or run %s if it is gone for good",
		switchover.FirstFew(silent), problem.Run("forget", silent[0]))
}

// When a site is lost, its fronts are lost too. So a switch from a lost source continues without the fronts that don't respond. This gives
// up the protection against W6: a front that is only disconnected keeps forwarding writes to the source, until it reads that the clients
// have moved. The switch's report lists such fronts.

// frontsWait is how long a switch from a lost source waits for the fronts at each step. A front that has missed one step is not waited for
// again.
const frontsWait = time.Second

// awaitFrontsBriefly waits up to frontsWait for the fronts to put st into effect. It stores the ids of the fronts that have not done so in
// a.silent.
func (a *attempt) awaitFrontsBriefly(ctx context.Context, st ledger.Switch) {
	ctx, cancel := context.WithTimeout(ctx, frontsWait)
	defer cancel()
	var silent []string
	a.s.View.UntilSwitch(ctx, func() bool {
		acks := a.s.View.SwitchAcks(a.m.Mirror)
		silent = slices.DeleteFunc(a.s.FrontIDs(a.m.Mirror), func(id string) bool {
			return acks[id].Seq >= st.Seq && (acks[id].Error == "" || st.Settled())
		})
		return !slices.ContainsFunc(silent, func(id string) bool { return !slices.Contains(a.silent, id) })
	})
	a.silent = silent
}

// silentWarning returns the warning that instances which have not responded may still forward writes to the source.
func silentWarning(ids []string) string {
	if len(ids) == 1 {
		return "instance " + ids[0] +
			" did not answer. If it still runs, its clients go on writing to the source until it can read the decision: " +
			"end it, or take it out of the clients' address"
	}
	return "the instances " + switchover.FirstFew(ids) +
		" did not answer. If they still run, their clients go on writing to the source until they can read the decision: " +
		"end them, or take them out of the clients' address"
}

// slowWritesRemedy is the advice for the operator when a switch has to wait for writes that a broker has not read yet. This happens when
// the broker throttles a client that exceeds its quota. Such a backlog clears by itself, because the front forwards a throttled client's
// further writes only as fast as the broker reads them.
const slowWritesRemedy = "switch when the broker has taken them, or stop that client or raise its quota"

// plannedInstancesGate checks whether the instances are ready for a planned switch.
func (s *switchLeader) plannedInstancesGate(mirror string) switchover.Gate {
	g := s.frontsLeader().instancesGate(mirror, false)
	to := s.Names[s.Cluster]
	near, alive := false, false
	for _, i := range s.View.Instances() {
		site, _ := i.Site()
		if time.Now().Before(i.Lease) {
			near = near || site == "" || site == to
			alive = true
		}
	}
	if !g.Unforceable && alive && !near {
		return switchover.RefuseEvenForced(g.Name, "no instance runs at site "+to+", so nothing is copied there", "start one")
	}
	return g
}

func (s *switchLeader) instancesGate(mirror string, lost bool) switchover.Gate {
	const name = "instances"
	all := s.awaitedAcks(mirror, lost)
	silent := maps.Clone(all)
	builds := map[string]bool{}
	for _, i := range s.View.Instances() {
		if time.Now().Before(i.Lease) {
			delete(silent, i.ID)
			builds[i.Release()] = true
		}
	}
	switch ids := slices.Sorted(maps.Keys(silent)); {
	case len(ids) > 0 && lost:
		return switchover.Warn(name, "instance "+switchover.FirstFew(ids)+" is silent, and may go on passing writes to the source",
			"end it, or take it out of the clients' address")
	case len(ids) > 0:
		return switchover.RefuseEvenForced(name, "instance "+switchover.FirstFew(ids)+" is silent, and may still pass writes on",
			s.silentRemedy(ids[0]))
	case lost:
	case !ledger.AllSupportMoves(s.View.Instances(), time.Now()):
		return switchover.RefuseEvenForced(name, "an instance runs a release that can't switch",
			problem.Say("upgrade it; %s shows the releases", problem.Run("instances")))
	case slowWritesWarning(all, s.State(mirror)) != "":
		g := switchover.Refuse(name, slowWritesWarning(all, s.State(mirror)), slowWritesRemedy)
		g.Transient = true
		return g
	case len(builds) > 1:
		return switchover.Warn(name,
			"the instances run different releases, and an older one may refuse a partition that a newer one has failed over",
			problem.Say("finish the upgrade first; %s shows the releases", problem.Run("instances")))
	}
	return switchover.Gate{Name: name, Level: switchover.OK, Text: fmt.Sprintf("%d of %d are alive", len(all), len(all))}
}

// silentRemedy returns the advice about an instance that keeps a planned switch from beginning, because its lease has ended.
func (s *switchLeader) silentRemedy(id string) problem.Text {
	forget := problem.Run("forget", id)
	if i := s.View.Instance(id); i != nil && i.EndsByItself() {
		return problem.Say("wait until it has reached no cluster for %.0f s, start it again, or make sure that it has ended and run %s",
			timing.ForgetAfter.Seconds(), forget)
	}
	return problem.Say("start it again, or make sure that it has ended and run %s", forget)
}

// slowWritesWarning returns a front's message about a client whose pending writes would delay the state FENCED. It returns "" if no front
// has reported such a client.
func slowWritesWarning(fronts map[string]ledger.SwitchAck, st ledger.Switch) string {
	for _, id := range slices.Sorted(maps.Keys(fronts)) {
		if m := fronts[id]; m.Error != "" && m.Seq == st.Seq && st.Settled() {
			return m.Error
		}
	}
	return ""
}
