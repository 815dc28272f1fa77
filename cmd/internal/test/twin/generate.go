package twin

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// generator builds a random history, which is the list of steps for one test run. It tracks which topics exist only so that most steps have
// an effect.
type generator struct {
	plot.Generator
	partitions map[string]int
	committed  []plot.Step
	shares     bool // the history uses share groups too
}

// generate returns the history for a seed, with at least n steps. The history uses only features that every release has.
func generate(seed uint64, n int) plot.History {
	a := &generator{Generator: plot.NewGenerator(seed), partitions: map[string]int{}}
	a.Set(peer, a.IntN(4) > 0)
	a.Set(follow, a.IntN(2) > 0)
	a.Set(slow, a.IntN(4) == 0)
	return a.write(n)
}

// generateAny is like generate, but also uses features that older releases don't have. A third of the histories have waves, a third have
// two sites without waves, and a third have neither.
func generateAny(seed uint64, n int) plot.History {
	a := &generator{Generator: plot.NewGenerator(seed), partitions: map[string]int{}, shares: true}
	waves := seed%3 == 0
	atSites := seed%3 == 1
	if waves {
		atSites = a.IntN(3) > 0 // Most histories with waves have two sites as well.
	}
	a.Set(peer, atSites || a.IntN(4) > 0)
	a.Set(sites, atSites)
	a.Set(inWaves, waves)
	a.Set(follow, a.IntN(2) > 0)
	a.Set(undo, a.Has(follow) && seed%2 == 0)
	// Waves exclude slow, because a client that has moved sees a new topic only after the next metadata refresh.
	a.Set(slow, !waves && a.IntN(4) == 0)
	return a.write(n)
}

func (a *generator) write(n int) plot.History {
	a.create("create")
	if a.Has(inWaves) { // Switch some waves early, so that most of the history runs while waves are on different clusters.
		a.create("create")
		for range a.IntN(3) {
			a.addAction()
			a.Add("switch")
		}
	}
	for len(a.Steps) < n-1 {
		switch kind := a.IntN(20); {
		case kind < 12:
			if a.Has(inWaves) && a.IntN(3) == 0 {
				a.Add("as", a.pickWave())
			}
			a.addAction()
		case kind < 16 && a.Has(inWaves):
			a.Choose(
				plot.Weighted(4, func() { a.Add("look", a.pickWave()) }),
				plot.Weighted(3, func() { a.Add("switch") }),
				plot.Weighted(3, func() { a.Add("back") }),
				plot.Weighted(1, func() { a.Add("finish") }),
			)
		default:
			a.addEvent()
		}
	}
	a.Add("switch") // Without a final switch, nothing would check what the last actions did to the copy.
	return a.History
}

// pickTopic returns a topic that exists if exists is true, and otherwise a topic that doesn't exist. Now and then, or if no topic fits, it
// returns any topic.
func (a *generator) pickTopic(exists bool) string {
	all := []string{"alpha", "beta", "gamma"}
	fit := slices.DeleteFunc(slices.Clone(all), func(t string) bool { return (a.partitions[t] > 0) != exists })
	if len(fit) == 0 || a.IntN(25) == 0 {
		return a.OneOf(all...)
	}
	return a.OneOf(fit...)
}

func (a *generator) pickPartition() (topic string, partition int) {
	topic = a.pickTopic(true)
	return topic, a.IntN(max(a.partitions[topic], 1))
}

func (a *generator) pickWave() string { return a.OneOf(tools, billing, mirrorName) }

// pickGroup returns a group that is to commit offsets for a topic. With waves, it mostly picks a group whose wave may read the topic.
func (a *generator) pickGroup(topic string) string {
	all := []string{"readers", "readers", billing, oddGroup}
	if a.shares {
		all = append(all, "queue")
	}
	if a.Has(inWaves) {
		if waveOfTopic(topic) == billing && a.IntN(5) > 0 {
			all = []string{billing}
		}
		all = append(all, tools, billing+"-queue")
	}
	return a.OneOf(all...)
}

// pickOffsetKey returns a group and a partition, mostly a combination for which an earlier step has committed an offset.
func (a *generator) pickOffsetKey() (group, topic string, partition int) {
	if len(a.committed) > 0 && a.IntN(3) > 0 {
		s := a.committed[a.IntN(len(a.committed))]
		return s.Args[0], s.Args[1], s.Number(2)
	}
	topic, partition = a.pickPartition()
	return a.pickGroup(topic), topic, partition
}

func (a *generator) create(verb string) { a.make(verb, a.pickTopic(false)) }

func (a *generator) make(verb, topic string) {
	n := 1 + a.IntN(2)
	a.Add(verb, topic, n)
	if a.partitions[topic] == 0 {
		a.partitions[topic] = n
	}
	if a.IntN(4) > 0 {
		a.Add("write", topic, 0, 1+a.IntN(9))
	}
}

// maybeDirect sometimes adds the prefix "direct-" to an administrator's step, which then goes straight to the brokers.
func (a *generator) maybeDirect(verb string) string {
	if !a.Has(slow) && a.IntN(8) == 0 {
		return "direct-" + verb
	}
	return verb
}

func (a *generator) addAction() {
	topic, p := a.pickPartition()
	commit := func(verb string) {
		group, topic, p := a.pickOffsetKey()
		a.Add(verb, group, topic, p, a.IntN(12))
		a.committed = append(a.committed, a.Steps[len(a.Steps)-1])
	}
	config := []string{
		"retention.ms=3600000", "retention.ms=2592000000", "retention.ms=-1", "retention.bytes=1000000000",
		"max.message.bytes=2000000", "compression.type=gzip", "message.timestamp.type=LogAppendTime",
		"cleanup.policy=compact", "cleanup.policy=compact,delete", "delete.retention.ms=7200000", "segment.bytes=16777216",
		"retention.ms=", "cleanup.policy=", "compression.type=", "message.timestamp.type=", "max.message.bytes=",
	}
	a.Choose(
		plot.Weighted(8, func() { a.Add("write", topic, p, 1+a.IntN(9)) }),
		plot.Weighted(3, func() { a.Add(a.OneOf("transact", "transact", "abort"), topic, p, 1+a.IntN(4)) }),
		plot.Weighted(3, func() { a.create(a.maybeDirect("create")) }),
		plot.Weighted(3, func() {
			a.Add(a.maybeDirect("delete"), topic)
			a.partitions[topic] = 0
			if a.IntN(2) == 0 {
				a.make(a.maybeDirect("create"), topic)
			}
		}),
		plot.Weighted(2, func() {
			a.Add(a.maybeDirect("grow"), topic)
			if a.partitions[topic] > 0 {
				a.Add("write", topic, a.partitions[topic], 1+a.IntN(4))
				a.partitions[topic]++
			}
		}),
		plot.Weighted(4, func() { a.Add(a.maybeDirect("config"), topic, a.OneOf(config...)) }),
		plot.Weighted(2, func() { a.Add("trim", topic, p, 1+a.IntN(6)) }),
		plot.Weighted(5, func() { commit("commit") }),
		plot.Weighted(2, func() { commit("reset") }),
		plot.Weighted(2, func() { group, _, _ := a.pickOffsetKey(); a.Add("delete-group", group) }),
		plot.Weighted(1, func() { group, topic, p := a.pickOffsetKey(); a.Add("delete-offset", group, topic, p) }),
	)
}

func (a *generator) addEvent() {
	topic, p := a.pickPartition()
	process := a.OneOf(first, first, peer, second)
	stray := 1
	if a.Has(slow) {
		stray = 0 // Leave out the "stray-" steps, because Lockstep need not notice their effects before the next metadata refresh.
	}
	a.Choose(
		plot.Weighted(24, func() { a.Add("switch") }),
		plot.Weighted(14, func() { a.Add("settle") }),
		plot.Weighted(2, func() { a.Add("check") }),
		plot.Weighted(3, func() {
			n := a.IntN(16) // most kills come early, because a switch in virtual time is over after about 170 ms
			a.Add("crash-switch", process, 3*n*n)
		}),
		plot.Weighted(4, func() { a.Add("restart", process) }),
		plot.Weighted(5, func() { a.Add("kill", process) }),
		plot.Weighted(2, func() { a.Add("second") }),
		plot.Weighted(4, func() { a.Add("stall") }),
		plot.Weighted(2, func() { a.Add("mend") }),
		plot.Weighted(6, func() { a.Add(a.OneOf("pause", "pause", "stop", "stop", "start", "resume"), topic) }),
		plot.Weighted(4, func() {
			if a.IntN(2) == 0 { // Settle first, because more can be checked after a loss if the verdict before it was ready.
				a.Add("settle")
			}
			if a.IntN(2) == 0 {
				a.Add("stall")
			}
			for range a.IntN(4) {
				a.addAction()
			}
			a.Add("lose")
		}),
		plot.Weighted(2*stray, func() { a.Add("stray-write", topic, p) }),
		plot.Weighted(2*stray, func() { a.Add(a.OneOf("stray-delete", "stray-delete", "stray-grow"), topic) }),
		plot.Weighted(2*stray, func() { group, topic, p := a.pickOffsetKey(); a.Add("stray-commit", group, topic, p, a.IntN(12)) }),
		plot.Weighted(1*stray, func() { group, _, _ := a.pickOffsetKey(); a.Add("stray-delete-group", group) }),
		plot.Weighted(1*stray, func() { a.Add(a.OneOf("break-file", "misspell", "spoil-ledger", "stray-create")) }),
	)
}
