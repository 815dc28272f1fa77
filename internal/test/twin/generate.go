package twin

import (
	"math/rand/v2"
	"slices"
)

// author writes a history. It keeps track of the topics only so that most steps have an effect.
type author struct {
	History
	rnd        *rand.Rand
	partitions map[string]int
	committed  []Step
}

// Generate returns the history of a seed, with at least n steps.
func Generate(seed uint64, n int) History {
	a := &author{rnd: rand.New(rand.NewPCG(seed, 0)), partitions: map[string]int{}}
	a.Setting = Setting{Peer: a.rnd.IntN(4) > 0, Follow: a.rnd.IntN(2) > 0, Slow: a.rnd.IntN(4) == 0}
	a.create("create")
	for len(a.Steps) < n-1 {
		if a.rnd.IntN(10) < 6 {
			a.act()
		} else {
			a.event()
		}
	}
	a.add("switch") // otherwise nobody would look at what the last acts did to the copy
	return a.History
}

func (a *author) add(verb string, args ...any) { a.Steps = append(a.Steps, step(verb, args...)) }

func (a *author) oneOf(words ...string) string { return words[a.rnd.IntN(len(words))] }

// topicThat returns a topic that exists, or one that doesn't, if there is such a one.
func (a *author) topicThat(exists bool) string {
	all := []string{"alpha", "beta", "gamma"}
	fit := slices.DeleteFunc(slices.Clone(all), func(t string) bool { return (a.partitions[t] > 0) != exists })
	if len(fit) == 0 || a.rnd.IntN(25) == 0 {
		return a.oneOf(all...)
	}
	return a.oneOf(fit...)
}

func (a *author) place() (topic string, partition int) {
	topic = a.topicThat(true)
	return topic, a.rnd.IntN(max(a.partitions[topic], 1))
}

func (a *author) group() string { return a.oneOf("readers", "readers", "billing", oddGroup) }

// deletable spares one group. If all three went at once, Lockstep would take that for a disaster and keep their offsets.
func deletable(group string) string {
	if group == "billing" {
		return "readers"
	}
	return group
}

// offset returns a place for a group, mostly one at which it has committed before.
func (a *author) offset() (group, topic string, partition int) {
	if len(a.committed) > 0 && a.rnd.IntN(3) > 0 {
		s := a.committed[a.rnd.IntN(len(a.committed))]
		return s.Args[0], s.Args[1], s.number(2)
	}
	topic, partition = a.place()
	return a.group(), topic, partition
}

func (a *author) create(verb string) { a.make(verb, a.topicThat(false)) }

func (a *author) make(verb, topic string) {
	n := 1 + a.rnd.IntN(2)
	a.add(verb, topic, n)
	if a.partitions[topic] == 0 {
		a.partitions[topic] = n
	}
	if a.rnd.IntN(4) > 0 {
		a.add("write", topic, 0, 1+a.rnd.IntN(9))
	}
}

// where makes some acts of administrators go to the brokers directly.
func (a *author) where(verb string) string {
	if !a.Slow && a.rnd.IntN(8) == 0 {
		return "direct-" + verb
	}
	return verb
}

type choice struct {
	weight int
	write  func()
}

func (a *author) choose(choices []choice) {
	sum := 0
	for _, c := range choices {
		sum += c.weight
	}
	n := a.rnd.IntN(sum)
	for _, c := range choices {
		if n -= c.weight; n < 0 {
			c.write()
			return
		}
	}
}

func (a *author) act() {
	topic, p := a.place()
	commit := func(verb string) {
		group, topic, p := a.offset()
		a.add(verb, group, topic, p, a.rnd.IntN(12))
		a.committed = append(a.committed, a.Steps[len(a.Steps)-1])
	}
	config := []string{
		"retention.ms=3600000", "retention.ms=2592000000", "retention.ms=-1", "retention.bytes=1000000000",
		"max.message.bytes=2000000", "compression.type=gzip", "message.timestamp.type=LogAppendTime",
		"cleanup.policy=compact", "cleanup.policy=compact,delete", "delete.retention.ms=7200000", "segment.bytes=16777216",
		"retention.ms=", "cleanup.policy=", "compression.type=", "message.timestamp.type=", "max.message.bytes=",
	}
	a.choose([]choice{
		{8, func() { a.add("write", topic, p, 1+a.rnd.IntN(9)) }},
		{3, func() { a.add(a.oneOf("transact", "transact", "abort"), topic, p, 1+a.rnd.IntN(4)) }},
		{3, func() { a.create(a.where("create")) }},
		{3, func() {
			a.add(a.where("delete"), topic)
			if a.partitions[topic] = 0; a.rnd.IntN(2) == 0 {
				a.make(a.where("create"), topic)
			}
		}},
		{2, func() {
			if a.add(a.where("grow"), topic); a.partitions[topic] > 0 {
				a.add("write", topic, a.partitions[topic], 1+a.rnd.IntN(4))
				a.partitions[topic]++
			}
		}},
		{4, func() { a.add(a.where("config"), topic, a.oneOf(config...)) }},
		{2, func() { a.add("trim", topic, p, 1+a.rnd.IntN(6)) }},
		{5, func() { commit("commit") }},
		{2, func() { commit("reset") }},
		{2, func() { group, _, _ := a.offset(); a.add("delete-group", deletable(group)) }},
		{1, func() { group, topic, p := a.offset(); a.add("delete-offset", deletable(group), topic, p) }},
	})
}

func (a *author) event() {
	topic, p := a.place()
	process := a.oneOf(first, first, peer, second)
	stray := 1
	if a.Slow {
		stray = 0 // nothing promises that these are noticed before the next refresh
	}
	a.choose([]choice{
		{24, func() { a.add("switch") }},
		{14, func() { a.add("settle") }},
		{2, func() { a.add("check") }},
		{3, func() { a.add("crash-switch", process, 50*a.rnd.IntN(16)) }},
		{4, func() { a.add("restart", process) }},
		{5, func() { a.add("kill", process) }},
		{2, func() { a.add("second") }},
		{4, func() { a.add("stall") }},
		{2, func() { a.add("mend") }},
		{6, func() { a.add(a.oneOf("pause", "pause", "stop", "stop", "start", "resume"), topic) }},
		{4, func() {
			if a.add("settle"); a.rnd.IntN(2) == 0 {
				a.add("stall")
			}
			for range a.rnd.IntN(4) {
				a.act()
			}
			a.add("lose")
		}},
		{2 * stray, func() { a.add("stray-write", topic, p) }},
		{2 * stray, func() { a.add(a.oneOf("stray-delete", "stray-delete", "stray-grow"), topic) }},
		{2 * stray, func() { group, topic, p := a.offset(); a.add("stray-commit", group, topic, p, a.rnd.IntN(12)) }},
		{1 * stray, func() { group, _, _ := a.offset(); a.add("stray-delete-group", group) }},
		{1 * stray, func() { a.add(a.oneOf("break-file", "misspell", "spoil-ledger", "stray-create")) }},
	})
}
