package attempt

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// This file says whether the instances could take part in a switch now. It asks no cluster.

// holdupRemedy is for a client whose writes hold a fence up. A front passes on no more of them than the broker reads, so
// those that were sent before the first throttle run out.
const holdupRemedy = "switch when the broker has taken them, or stop that client or raise its quota"

// instancesNow judges the instances for a planned switch.
func (s *leader) instancesNow(mirror string) switchover.Gate {
	g, to := s.obeyed().instancesGate(mirror, false), s.Names[s.Cluster]
	near, alive := false, false
	for _, i := range s.View.Instances() {
		if site, _ := i.Site(); time.Now().Before(i.Lease) {
			near, alive = near || site == "" || site == to, true
		}
	}
	if !g.Firm && alive && !near {
		return switchover.Never(g.Name, "no instance runs at site "+to+", so nothing is copied there", "start one")
	}
	return g
}

func (s *leader) instancesGate(mirror string, lost bool) switchover.Gate {
	const name = "instances"
	all := s.awaited(mirror, lost)
	silent, builds := maps.Clone(all), map[string]bool{}
	for _, i := range s.View.Instances() {
		if time.Now().Before(i.Lease) {
			delete(silent, i.ID)
			builds[i.Release()] = true
		}
	}
	switch ids := slices.Sorted(maps.Keys(silent)); {
	case len(ids) > 0 && lost:
		return switchover.Warn(name, "instance "+switchover.Some(ids)+" is silent, and may go on passing writes to the source", "end it, or take it out of the clients' address")
	case len(ids) > 0:
		return switchover.Never(name, "instance "+switchover.Some(ids)+" is silent, and may still pass writes on", "start it again, or make sure that it has ended and run "+problem.Hint("forget", ids[0]))
	case lost:
	case !ledger.AllServeMoves(s.View.Instances(), time.Now()):
		return switchover.Never(name, "an instance runs a release that can't switch", "upgrade it; `lockstep instances` shows the releases")
	case holdupOf(all, s.State(mirror)) != "":
		g := switchover.Object(name, holdupOf(all, s.State(mirror)), holdupRemedy)
		g.Passing = true
		return g
	case len(builds) > 1:
		return switchover.Warn(name, "the instances run different releases, and an older one may refuse a partition that a newer one has failed over",
			"finish the upgrade first; `lockstep instances` shows the releases")
	}
	return switchover.Gate{Name: name, Level: switchover.OK, Text: fmt.Sprintf("%d of %d are alive", len(all), len(all))}
}

// holdupOf returns what a front says of a client that would hold the fence up, or "".
func holdupOf(fronts map[string]ledger.Member, st ledger.Switch) string {
	for _, id := range slices.Sorted(maps.Keys(fronts)) {
		if m := fronts[id]; m.Error != "" && m.Seq == st.Seq && st.Settled() {
			return m.Error
		}
	}
	return ""
}
