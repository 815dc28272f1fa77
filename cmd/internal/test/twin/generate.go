package twin

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// author writes a history. It keeps track of the topics only so that most steps have an effect.
type author struct {
	plot.Generator
	partitions map[string]int
	committed  []plot.Step
	shares     bool // it uses share groups too
}

// generate returns the history of a seed, with at least n steps. Every release can play it.
func generate(seed uint64, n int) plot.History {
	a := &author{Generator: plot.NewGenerator(seed), partitions: map[string]int{}}
	a.Set(peer, a.IntN(4) > 0)
	a.Set(follow, a.IntN(2) > 0)
	a.Set(slow, a.IntN(4) == 0)
	return a.write(n)
}

// generateAny is generate for today's code. Of three histories, one has waves, one has two sites, and one has neither.
func generateAny(seed uint64, n int) plot.History {
	a := &author{Generator: plot.NewGenerator(seed), partitions: map[string]int{}, shares: true}
	waves := seed%3 == 0
	atSites := seed%3 == 1
	if waves {
		atSites = a.IntN(3) > 0 // Most histories with waves have two sites as well.
	}
	a.Set(peer, atSites || a.IntN(4) > 0)
	a.Set(sites, atSites)
	a.Set(inWaves, waves)
	a.Set(follow, a.IntN(2) > 0)
	a.Set(slow, !waves && a.IntN(4) == 0) // a moved client sees a new topic only after the next refresh
	return a.write(n)
}

func (a *author) write(n int) plot.History {
	a.create("create")
	if a.Has(inWaves) { // most of such a history is played while they are apart
		a.create("create")
		for range a.IntN(3) {
			a.act()
			a.Add("switch")
		}
	}
	for len(a.Steps) < n-1 {
		switch kind := a.IntN(20); {
		case kind < 12:
			if a.Has(inWaves) && a.IntN(3) == 0 {
				a.Add("as", a.wave())
			}
			a.act()
		case kind < 16 && a.Has(inWaves):
			a.Choose(
				plot.Weighted(4, func() { a.Add("look", a.wave()) }),
				plot.Weighted(3, func() { a.Add("switch") }),
				plot.Weighted(3, func() { a.Add("back") }),
				plot.Weighted(1, func() { a.Add("finish") }),
			)
		default:
			a.event()
		}
	}
	a.Add("switch") // otherwise nobody would look at what the last acts did to the copy
	return a.History
}

// topicThat returns a topic that exists, or one that doesn't, if there is such a one.
func (a *author) topicThat(exists bool) string {
	all := []string{"alpha", "beta", "gamma"}
	fit := slices.DeleteFunc(slices.Clone(all), func(t string) bool { return (a.partitions[t] > 0) != exists })
	if len(fit) == 0 || a.IntN(25) == 0 {
		return a.OneOf(all...)
	}
	return a.OneOf(fit...)
}

func (a *author) place() (topic string, partition int) {
	topic = a.topicThat(true)
	return topic, a.IntN(max(a.partitions[topic], 1))
}

func (a *author) wave() string { return a.OneOf(tools, billing, mirrorName) }

// group returns one for a topic. With waves, it mostly is one whose wave may read that.
func (a *author) group(topic string) string {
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

// deletable spares one group. If all three went at once, Lockstep would take that for a disaster and keep their offsets.
func deletable(group string) string {
	if group == "billing" {
		return "readers"
	}
	return group
}

// offset returns a place for a group, mostly one at which it has committed before.
func (a *author) offset() (group, topic string, partition int) {
	if len(a.committed) > 0 && a.IntN(3) > 0 {
		s := a.committed[a.IntN(len(a.committed))]
		return s.Args[0], s.Args[1], s.Number(2)
	}
	topic, partition = a.place()
	return a.group(topic), topic, partition
}

func (a *author) create(verb string) { a.make(verb, a.topicThat(false)) }

func (a *author) make(verb, topic string) {
	n := 1 + a.IntN(2)
	a.Add(verb, topic, n)
	if a.partitions[topic] == 0 {
		a.partitions[topic] = n
	}
	if a.IntN(4) > 0 {
		a.Add("write", topic, 0, 1+a.IntN(9))
	}
}

// where makes some acts of administrators go to the brokers directly.
func (a *author) where(verb string) string {
	if !a.Has(slow) && a.IntN(8) == 0 {
		return "direct-" + verb
	}
	return verb
}

func (a *author) act() {
	topic, p := a.place()
	commit := func(verb string) {
		group, topic, p := a.offset()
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
		plot.Weighted(3, func() { a.create(a.where("create")) }),
		plot.Weighted(3, func() {
			a.Add(a.where("delete"), topic)
			a.partitions[topic] = 0
			if a.IntN(2) == 0 {
				a.make(a.where("create"), topic)
			}
		}),
		plot.Weighted(2, func() {
			a.Add(a.where("grow"), topic)
			if a.partitions[topic] > 0 {
				a.Add("write", topic, a.partitions[topic], 1+a.IntN(4))
				a.partitions[topic]++
			}
		}),
		plot.Weighted(4, func() { a.Add(a.where("config"), topic, a.OneOf(config...)) }),
		plot.Weighted(2, func() { a.Add("trim", topic, p, 1+a.IntN(6)) }),
		plot.Weighted(5, func() { commit("commit") }),
		plot.Weighted(2, func() { commit("reset") }),
		plot.Weighted(2, func() { group, _, _ := a.offset(); a.Add("delete-group", deletable(group)) }),
		plot.Weighted(1, func() { group, topic, p := a.offset(); a.Add("delete-offset", deletable(group), topic, p) }),
	)
}

func (a *author) event() {
	topic, p := a.place()
	process := a.OneOf(first, first, peer, second)
	stray := 1
	if a.Has(slow) {
		stray = 0 // nothing promises that these are noticed before the next refresh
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
			if a.IntN(2) == 0 { // a verdict that is ready has more to be judged by
				a.Add("settle")
			}
			if a.IntN(2) == 0 {
				a.Add("stall")
			}
			for range a.IntN(4) {
				a.act()
			}
			a.Add("lose")
		}),
		plot.Weighted(2*stray, func() { a.Add("stray-write", topic, p) }),
		plot.Weighted(2*stray, func() { a.Add(a.OneOf("stray-delete", "stray-delete", "stray-grow"), topic) }),
		plot.Weighted(2*stray, func() { group, topic, p := a.offset(); a.Add("stray-commit", group, topic, p, a.IntN(12)) }),
		plot.Weighted(1*stray, func() { group, _, _ := a.offset(); a.Add("stray-delete-group", group) }),
		plot.Weighted(1*stray, func() { a.Add(a.OneOf("break-file", "misspell", "spoil-ledger", "stray-create")) }),
	)
}
