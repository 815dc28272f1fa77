package sim

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// generator builds a random history for the simulation out of a few scenarios, such as a switch or a lost site. It tracks which cluster the
// clients should be on, only so that most generated steps have an effect.
type generator struct {
	plot.Generator
	onNew bool
}

func generate(seed uint64) plot.History {
	a := &generator{Generator: plot.NewGenerator(seed)}
	a.Choose(plot.Weighted(1, a.oneWayHistory), plot.Weighted(4, a.twoSitesHistory))
	a.Set("acks1", a.IntN(3) == 0)
	a.Set("packed", a.IntN(3) == 0)
	a.Set("hasty", a.IntN(3) == 0)
	if a.IntN(4) == 0 {
		a.addFencedProducer()
	}
	a.addLulls()
	if a.IntN(4) == 0 {
		a.addMeddle()
	}
	a.Set("kip848", a.Has("sites") && a.IntN(3) == 0)
	if a.IntN(5) == 0 {
		a.addCreate()
	}
	a.Set("rash", a.IntN(2) == 0)
	a.Set("pipes", a.Has("sites") && a.IntN(2) == 0)
	return a.History
}

// addCreate inserts the step "create" after the first failover, or at the end if the history has no failover.
func (a *generator) addCreate() {
	at := slices.IndexFunc(a.Steps, func(s plot.Step) bool { return slices.Contains([]string{"lose", "sever", "collapse", "die"}, s.Verb) })
	if at < 0 {
		at = len(a.Steps) - 1
	}
	a.Steps = slices.Insert(a.Steps, at+1, plot.NewStep("create", 1+a.IntN([]int{1000, 10000, 30000}[a.IntN(3)])))
}

// addMeddle replaces the first planned switch with the step "meddle", in which somebody bypasses the fronts during a switch. If the history
// has no planned switch, addMeddle appends the step.
func (a *generator) addMeddle() {
	step := plot.NewStep("meddle", a.OneOf(world.Moments()...), a.OneOf(world.Acts()...), "none", 0)
	if step.Args[1] == "none" || a.IntN(2) == 0 {
		step = plot.NewStep("meddle", step.Args[0], step.Args[1],
			a.OneOf(world.RequestKinds()[1:]...), 1+a.IntN([]int{300, 3000, 20000}[a.IntN(3)]))
	}
	if n := slices.IndexFunc(a.Steps, func(s plot.Step) bool { return s.Verb == "switch" }); n >= 0 {
		a.Steps[n] = step
	} else {
		a.Steps = append(a.Steps, step)
	}
}

// addLulls inserts the step "lull" before some switches, so that these switches find idle topics. The producers resume during the switch or
// after it.
func (a *generator) addLulls() {
	for n := len(a.Steps) - 1; n >= 0; n-- {
		if slices.Contains([]string{"switch", "begin-switch", "move"}, a.Steps[n].Verb) && a.IntN(3) == 0 {
			a.Steps = slices.Insert(a.Steps, n, plot.NewStep("lull", a.IntN(1<<(6+a.IntN(7)))))
		}
	}
}

// addFencedProducer fences a producer before a step that moves the clients, and wakes the fenced producer after the last step.
func (a *generator) addFencedProducer() {
	moves := func(s plot.Step) bool {
		return slices.Contains([]string{"switch", "begin-switch", "move", "lose", "sever", "collapse", "die"}, s.Verb)
	}
	at := max(slices.IndexFunc(a.Steps, moves), 0)
	for n, s := range a.Steps {
		if !moves(s) || a.IntN(2) != 0 {
			continue
		}
		// The step "fence" must not come between the start of a switch and the fault that is meant to hit that switch.
		if n == 0 || a.Steps[n-1].Verb != "begin-switch" {
			at = n
		}
	}
	a.Steps = slices.Insert(a.Steps, at, plot.NewStep("fence", a.OneOf("new", "old"), a.OneOf("silent", "writing")))
	a.Add("haunt")
}

// oneWayHistory generates a history for an installation that mirrors in one direction. Most such histories add a peer: a second
// installation that mirrors in the opposite direction.
func (a *generator) oneWayHistory() {
	a.Set("peer", a.IntN(4) > 0)
	a.Set("pair", a.IntN(2) > 0)
	a.Set("brokers", a.IntN(3) > 0)
	a.Set("far", a.IntN(3) == 0)
	// same_offsets is far more likely without a peer, because only such a history can end with a detach.
	a.Set("same", a.IntN(8) == 0 || (!a.Has("peer") && a.IntN(3) > 0))
	if a.IntN(12) == 0 {
		a.faults()
		a.Add("rebuild-ledger")
	}
	for range 2 + a.IntN(2) {
		a.scenario()
	}
	if a.Has("same") && !a.Has("peer") && a.onNew {
		a.Add("detach")
		a.faults()
	}
}

func (a *generator) scenario() {
	movable, losable := 1, 1
	if a.onNew {
		losable = 0
		if !a.Has("peer") {
			movable = 0
		}
	}
	a.Choose(
		plot.Weighted(3, func() { a.faults(); a.Add(a.OneOf("mend", "mend", "settle")) }),
		plot.Weighted(4*movable, func() { a.faults(); a.Add("switch"); a.onNew = !a.onNew }),
		plot.Weighted(4*movable, a.faultsInSwitch),
		plot.Weighted(5*losable, a.disaster),
		plot.Weighted(losable, func() { a.Add("pause", a.OneOf(topics()...)); a.Add("wait", 3000+a.IntN(8000)); a.disaster() }),
		plot.Weighted(losable, func() { a.Add("empty"); a.onNew = true }),
		plot.Weighted(1, func() { a.Add("drop-ledger") }),
		plot.Weighted(1, func() { a.Add("move-ledger", a.IntN(25000)) }),
		plot.Weighted(movable, func() { a.faults(); a.Add(a.OneOf("drill", "verify")) }),
	)
}

// faultsInSwitch adds a switch with faults during it, and sometimes also before it.
func (a *generator) faultsInSwitch() {
	a.Add("settle")
	if a.IntN(4) == 0 {
		a.fault()
	}
	a.beginSwitch()
	a.faults()
	a.Add("probe")
	a.onNew = a.IntN(2) == 0 != a.onNew
}

func (a *generator) beginSwitch() {
	a.Add("begin-switch", a.IntN(1<<(5+a.IntN(5))))
}

func (a *generator) disaster() {
	if a.IntN(3) > 0 {
		a.faults()
	}
	verb := a.OneOf("lose", "lose", "sever")
	a.Add(verb)
	a.onNew = true
	if verb == "sever" {
		a.Add("probe")
	}
	if a.IntN(2) == 0 {
		a.faults()
	}
	a.Choose(
		plot.Weighted(3, func() {}),
		plot.Weighted(1, func() { a.Add("wipe") }),
		plot.Weighted(1, func() { a.Add("late") }),
		plot.Weighted(1, func() { a.Add("mend"); a.wait(); a.faults() }),
	)
}

func (a *generator) faults() {
	for range 1 + a.IntN(2) {
		a.fault()
		a.wait()
	}
}

// wait adds a pause. The pause is usually short, but sometimes longer than leases and sessions last.
func (a *generator) wait() { a.Add("wait", a.IntN([]int{50, 500, 3000, 15000}[a.IntN(4)])) }

func (a *generator) instance(names ...string) string {
	if !a.Has("pair") {
		return names[0]
	}
	return a.OneOf(names...)
}

func (a *generator) fault() {
	site, instance := a.OneOf(oldSite, newSite), a.instance(instanceNames()[:2]...)
	own := newSite
	if a.Has("peer") && a.IntN(3) == 0 {
		instance, own = a.instance(instanceNames()[2:]...), oldSite
	}
	ends := [][2]string{{oldSite, newSite}, {oldSite, newSite}, {outside, newSite}, {instance, own}, {instance, site}}[a.IntN(5)]
	if a.IntN(2) == 0 {
		ends = [2]string{ends[1], ends[0]}
	}
	brokers := 0
	if a.Has("brokers") {
		brokers = 1
	}
	a.Choose(
		plot.Weighted(3, func() { a.Add("elect", site) }),
		plot.Weighted(5*brokers, func() { a.Add("crash", site, a.IntN(2)) }),
		plot.Weighted(1, func() { a.Add("blackout", site) }),
		plot.Weighted(4, func() { a.Add("kill", instance) }),
		plot.Weighted(4, func() { a.Add("freeze", instance, 500+a.IntN(16000)) }),
		plot.Weighted(2, func() { a.Add("restart", instance) }),
		plot.Weighted(2, func() { a.Add("slow", ends[0], ends[1], 20+a.IntN(400)) }),
		plot.Weighted(2, func() { a.Add("cut", ends[0], ends[1]) }),
		plot.Weighted(3, func() { a.Add("mute", ends[0], ends[1]) }),
		plot.Weighted(1, func() { a.Add("pause", a.OneOf(topics()...)) }),
	)
}
