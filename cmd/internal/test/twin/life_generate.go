package twin

import (
	"fmt"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

const (
	// mostTopics limits the topics that come and go, because each partition makes every second of a life cost more.
	mostTopics     = 4
	mostPartitions = 3
	// mostUsers is the number of users whose ACLs and quotas change.
	mostUsers = 3
)

// lifeGenerator writes a random life. It keeps track of the topics, so that most steps have something to act on.
type lifeGenerator struct {
	plot.Generator
	events     int
	partitions map[string]int // of each topic that comes and goes
	deleted    []string       // the names that may be used again
	names      int            // how many names were used
	direct     bool           // the current burst has changes past the fronts
	// lastEnd is the step with which a machine ends besides restart and kill. Only one life in four replaces machines, because it takes
	// a quarter of an hour until their notes are gone, and that doubles a life's cost.
	lastEnd string
}

// generateLife returns a life with about the given number of events. It is weighed in the middle and at the end, and then has a disaster.
func generateLife(seed uint64, events int) plot.History {
	g := &lifeGenerator{Generator: plot.NewGenerator(seed)}
	g.Set(withTLS, g.IntN(2) == 0)
	g.Set(withACLs, g.IntN(4) > 0)
	g.lastEnd = g.OneOf("replace", "kill", "kill", "kill")
	for half := range 2 {
		g.partitions = map[string]int{}
		for g.events < events*(half+1)/2 {
			g.episode()
		}
		g.Add("weigh")
	}
	g.partitions = map[string]int{}
	g.burst(15, false)
	g.Add("look")
	g.burst(g.IntN(10), g.IntN(2) == 0)
	g.Add(g.OneOf("lose", "lose", "wipe"))
	return g.History
}

// event adds a step that counts as an event.
func (g *lifeGenerator) event(verb string, args ...any) {
	g.events++
	g.Add(verb, args...)
}

// episode adds events, and the look that judges them. An event past the fronts gives the verdict a minute, so such events come in runs of
// episodes. Otherwise no look would ever hold Lockstep to its five seconds.
func (g *lifeGenerator) episode() {
	g.Choose(
		plot.Weighted(6, func() {
			for range 1 + g.IntN(8) {
				g.burst(1+g.IntN(30), false)
				g.Add("look")
			}
		}),
		plot.Weighted(4, func() {
			for range 1 + g.IntN(3) {
				g.burst(10+g.IntN(60), true)
				g.Add(g.OneOf("look", "switch"))
			}
			g.Add("look")
		}),
		plot.Weighted(2, func() {
			g.burst(g.IntN(8), false)
			g.event("switch")
			g.burst(g.IntN(8), false)
			g.Add("look")
		}),
		plot.Weighted(1, func() {
			g.event("dusk")
			g.burst(5+g.IntN(20), g.IntN(2) == 0)
			g.Add("wait", 1+g.IntN(40))
			g.Add("look")
		}),
		plot.Weighted(2, func() { g.event("sleep", g.OneOf("10h", "10h", "2d", "2d", "8d")) }),
		plot.Weighted(1, func() { g.event(g.OneOf("renew", "lapse", "outgrow")) }),
	)
}

// burst adds n events with little time between them. With direct, they include those that no front sees.
func (g *lifeGenerator) burst(n int, direct bool) {
	g.direct = direct
	unseen := 0
	if direct {
		unseen = 1
	}
	side := func() string { return g.OneOf(inUse, theCopy) }
	for range n {
		g.Choose(
			plot.Weighted(30, g.useTopic),
			plot.Weighted(22, g.changeTopic),
			plot.Weighted(12, g.useGroup),
			plot.Weighted(8, g.changeRight),
			plot.Weighted(3, func() { g.event("visit") }),
			plot.Weighted(1, func() { g.Add("wait", 1+g.IntN(3)) }),
			plot.Weighted(5*unseen, func() { g.event("sweep", side()) }),
			plot.Weighted(2*unseen, func() { g.event("expire", 1+g.IntN(20)) }),
			plot.Weighted(2*unseen, func() { g.event("elect", side()) }),
			plot.Weighted(1*unseen, func() { g.event("renumber", side(), g.IntN(40)) }),
			plot.Weighted(2*unseen, func() { g.event(g.OneOf("restart", "restart", "kill", "kill", g.lastEnd), side()) }),
		)
	}
}

// administer adds a change, which goes past the fronts now and then.
func (g *lifeGenerator) administer(verb string, args ...any) {
	if g.direct && g.IntN(2) == 0 {
		verb = directPrefix + verb
	}
	g.event(verb, args...)
}

// place returns a partition of any topic.
func (g *lifeGenerator) place() (topic string, partition int) {
	if len(g.partitions) == 0 || g.IntN(4) == 0 {
		return lastingName(g.IntN(lastingItems)), 0
	}
	topic = g.passingTopic()
	return topic, g.IntN(g.partitions[topic])
}

func (g *lifeGenerator) passingTopic() string {
	return g.OneOf(slices.Sorted(maps.Keys(g.partitions))...)
}

func (g *lifeGenerator) useTopic() {
	topic, partition := g.place()
	g.Choose(
		plot.Weighted(16, func() { g.event("write", topic, partition, 1+g.IntN(4)) }),
		plot.Weighted(2, func() { g.event(g.OneOf("transact", "abort"), topic, partition, 1+g.IntN(3)) }),
		plot.Weighted(4, func() { g.administer("trim", topic, partition, 1+g.IntN(12)) }),
	)
}

func (g *lifeGenerator) changeTopic() {
	if len(g.partitions) <= g.IntN(mostTopics) {
		g.createTopic()
		return
	}
	topic := g.passingTopic()
	g.Choose(
		plot.Weighted(3, func() {
			g.administer("delete", topic)
			delete(g.partitions, topic)
			g.deleted = append(g.deleted, topic)
		}),
		plot.Weighted(1, func() {
			if g.partitions[topic] < mostPartitions {
				g.administer("grow", topic)
				g.partitions[topic]++
			}
		}),
		plot.Weighted(3, func() {
			g.administer("config", topic, "retention.ms="+g.OneOf("", "-1", "3600000", "86400000", "2592000000"))
		}),
		plot.Weighted(2, func() {
			g.administer("config", topic, g.OneOf("segment.ms=", "segment.ms=86400000", "max.message.bytes=2000000", "max.message.bytes=",
				"compression.type=producer", "compression.type=", "message.timestamp.type=LogAppendTime", "message.timestamp.type="))
		}),
		// Only a front can refuse compaction for a topic with hidden records.
		plot.Weighted(1, func() { g.event("config", topic, "cleanup.policy="+g.OneOf("", "compact", "compact,delete")) }),
	)
}

// createTopic creates a topic, half of the time under the name of one of the last that were deleted.
func (g *lifeGenerator) createTopic() {
	g.names++
	topic := fmt.Sprint("t", g.names)
	if len(g.deleted) > 0 && g.IntN(2) == 0 {
		i := len(g.deleted) - 1 - g.IntN(min(len(g.deleted), 3))
		topic = g.deleted[i]
		g.deleted = slices.Delete(g.deleted, i, i+1)
	}
	if g.IntN(4) == 0 {
		g.partitions[topic] = 1
		g.administer("autocreate", topic)
		return
	}
	g.partitions[topic] = 1 + g.IntN(mostPartitions)
	g.administer("create", topic, g.partitions[topic])
}

// useGroup commits for a group, or deletes it. The groups' names move on as the life does.
func (g *lifeGenerator) useGroup() {
	group := fmt.Sprint("g", g.events/100+g.IntN(4))
	if g.IntN(4) == 0 {
		g.administer("delete-group", group)
		return
	}
	topic, partition := g.place()
	g.event("commit", group, topic, partition, g.IntN(10))
}

func (g *lifeGenerator) changeRight() {
	if !g.Has(withACLs) {
		return
	}
	user := fmt.Sprint("u", g.IntN(mostUsers))
	if g.IntN(2) == 0 {
		g.administer("quota", user, g.IntN(3))
		return
	}
	g.administer(g.OneOf("allow", "revoke"), user)
}
