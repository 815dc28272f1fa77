package sim

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// twoSitesHistory generates a history for one installation at both sites. Most such histories have zero_loss or waves, and nearly half have
// both.
func (a *generator) twoSitesHistory() {
	a.Set("sites", true)
	a.Set("peer", true)
	a.Set("pair", a.IntN(5) == 0) // Rare, because it triples a history's cost. A scenario that needs two instances sets it itself.
	a.Set("brokers", a.IntN(3) == 0)
	a.Set("far", a.IntN(3) > 0)
	a.Set("zero", a.IntN(3) > 0)
	a.Set("goon", a.Has("zero") && a.IntN(5) == 0)
	a.Set("txn", a.Has("zero") && a.IntN(5) < 2)
	a.Set("waves", a.IntN(3) > 0)
	if a.Has("waves") && a.IntN(6) == 0 {
		a.beforeWaves()
	}
	if !a.Has("waves") && a.Has("far") && a.IntN(4) == 0 {
		// Only a first switch between distant sites reliably leaves time for a fault after the switch's decision.
		a.Add("settle")
		a.Add("begin-switch", 0)
		a.Add("pointed")
		a.faults()
		a.Add("settle")
	}
	for n := range 1 + a.IntN(2) {
		if n > 0 && a.Has("zero") {
			a.Add("settle")
		}
		if a.Has("waves") && a.IntN(5) > 0 {
			a.moveSomeWaves()
		}
		switch {
		case a.Has("waves") && a.IntN(3) == 0:
			a.waveScenario()
		case a.Has("zero"):
			a.zeroLossScenario()
		default:
			a.siteScenario()
		}
	}
}

// beforeWaves adds steps that run without waves, and then the step that adds the waves to the configuration.
func (a *generator) beforeWaves() {
	a.Choose(plot.Weighted(2, func() {}), plot.Weighted(2, a.faults), plot.Weighted(1, func() { a.Add("switch") }))
	a.Add("divide")
	a.wait()
}

// pickWave returns a random wave. It prefers waves that can move early, because each switch that must come first costs time.
func (a *generator) pickWave() string {
	return a.OneOf(slices.Concat(waveNames(), []string{readersWave, appWave, shopWave})...)
}

// moveSomeWaves adds steps that move one or two waves, which usually leaves clients on both clusters.
func (a *generator) moveSomeWaves() {
	for range 1 + a.IntN(3)/2 {
		a.Add("move", a.pickWave())
	}
	a.wait()
	a.Add("aim", a.pickWave())
}

// waveScenario adds a fault in the middle of a wave's switch, or right after the switch.
func (a *generator) waveScenario() {
	a.Choose(
		plot.Weighted(3, a.siteLossInSwitch),
		plot.Weighted(3, a.faultsInSwitch),
		plot.Weighted(3, func() { a.faults(); a.Add("die", a.OneOf(oldSite, newSite)) }),
		plot.Weighted(1, func() { a.Add("hang"); a.wait(); a.Add("die", a.OneOf(oldSite, newSite)) }),
	)
}

func (a *generator) siteLossInSwitch() {
	a.Add("settle")
	a.beginSwitch()
	a.Add("die", a.OneOf(oldSite, newSite))
}

func (a *generator) anyScenario() {
	a.onNew = false // either cluster can be lost
	a.scenario()
}

func (a *generator) siteScenario() {
	a.Choose(
		plot.Weighted(5, a.anyScenario),
		plot.Weighted(1, func() { a.Add("switch"); a.anyScenario() }),
		plot.Weighted(1, func() {
			a.Add("strand")
			a.wait()
			a.Add("restart", a.instance(a.OneOf("front-1", "peer-1"), "front-2", "peer-2"))
		}),
		plot.Weighted(2, a.siteLossInSwitch),
	)
}

func (a *generator) zeroLossScenario() {
	if a.Has("txn") && a.IntN(5) > 0 { // the protection of transactions begins a little after that of topics
		a.Add("wait", 4000)
	}
	loseSource := func() { a.Add(a.OneOf("lose", "lose", "collapse")) }
	a.Choose(
		plot.Weighted(8, a.disaster),
		plot.Weighted(4, a.anyScenario),
		plot.Weighted(5, func() { a.Add("switch"); a.wait(); a.disaster() }),
		plot.Weighted(8, func() { // The source dies while it is uncertain up to which offset both clusters have a partition.
			owner := func() string { // Picks an instance, and makes sure that a second instance can take over from it.
				a.Set("pair", !a.Has("pair"))
				return a.instance(instanceNames()[:2]...)
			}
			a.Choose(
				plot.Weighted(2, func() { a.Add("elect", newSite) }),
				plot.Weighted(2, func() { a.Add("freeze", owner(), 500+a.IntN(16000)) }),
				plot.Weighted(2, func() { a.Add("evict", owner()) }),
				plot.Weighted(1, func() { a.Add("hang") }),
				plot.Weighted(1, func() { a.Add("hang"); a.wait(); a.Add("kill", a.instance(instanceNames()[:2]...)) }),
			)
			a.wait()
			loseSource()
		}),
		plot.Weighted(2, func() { // The clients continue without the destination, which returns only after the source has died.
			a.Set("goon", !a.Has("goon"))
			a.Add("blackout", newSite)
			a.Add("wait", 3000+a.IntN(6000))
			a.Add(a.OneOf("lose", "collapse"))
		}),
		plot.Weighted(2, func() { // The producers' responses are lost, and the instance that has copied their batches dies too.
			a.Add("mute", oldSite, outside)
			a.Add("mute", newSite, outside)
			a.Add("wait", 200+a.IntN(800))
			a.Add("kill", a.instance(instanceNames()[:2]...))
			loseSource()
		}),
		plot.Weighted(2, func() { a.faults(); a.Add("lift"); a.wait(); loseSource() }),
		plot.Weighted(1, func() { a.Add("strand"); a.wait() }),
		plot.Weighted(1, func() { a.Add("outlast") }),
		plot.Weighted(2, func() {
			a.beginSwitch()
			a.Add("die", a.OneOf(oldSite, newSite))
		}),
	)
}
