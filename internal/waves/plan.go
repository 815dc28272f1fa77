package waves

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/clients"
)

// Plan is the graph of a mirror's applications and topics, cut into the smallest waves that can move one after another.
type Plan struct {
	// Waves has first those that have moved, and then the proposed ones in their order.
	Waves []Planned `json:"waves"`
	// Rest has the topics that stay with the mirror, because no front has seen their writers.
	Rest []string `json:"rest"`
}

// Planned is one wave of a [Plan].
type Planned struct {
	Name string `json:"name"`
	// Step is 0 for a wave that has moved. Otherwise the wave can move once those of all lower steps have.
	Step         int            `json:"step"`
	Applications []*Application `json:"applications"`
	Topics       []string       `json:"topics"`
	Holder       *Holder        `json:"holder,omitempty"` // only of a large one
}

// Holder is the topic or the application without which a wave would fall into the smallest parts.
type Holder struct {
	Topic       string `json:"topic,omitempty"`
	Application string `json:"application,omitempty"`
	Largest     int    `json:"largest"` // how many applications the largest part would have
}

const (
	// Large is the least number of applications for which a wave's holder is looked for.
	Large = 5
	// suspects bounds the topics and applications that are tried as a holder.
	suspects = 40
)

// Wave returns what a proposed wave selects.
func (p *Planned) Wave() Wave {
	w := Wave{Name: p.Name}
	for _, topic := range p.Topics {
		w.Topics = append(w.Topics, Literal(topic))
	}
	for _, a := range p.Applications {
		w.IDs = append(w.IDs, a.IDs...)
		for _, group := range a.Groups {
			w.Groups = append(w.Groups, Literal(group))
		}
	}
	return w
}

// Propose plans the waves of a mirror. parts are its name and those of its waves, and taken are further names that no wave may
// get. offsets has the topics in which each group has committed offsets, and adds the readers that are asleep.
func (e *Estate) Propose(parts, taken []string, offsets map[string][]string) Plan {
	var plan Plan
	staying, moved := e.sortUses(parts, offsets)
	topics := map[string][]string{}
	for _, topic := range slices.Sorted(maps.Keys(e.Topics)) {
		topics[e.Topics[topic]] = append(topics[e.Topics[topic]], topic)
	}
	names := map[string]bool{}
	free := map[string]bool{}
	for _, name := range taken {
		names[name] = true
	}
	for _, name := range parts {
		if e.Moved[name] {
			plan.Waves = append(plan.Waves, Planned{Name: name, Applications: applications(moved[name]), Topics: topics[name]})
			names[name] = true
			continue
		}
		for _, topic := range topics[name] {
			free[topic] = true
		}
	}
	names[parts[0]] = true
	g := newGraph(applications(staying), free)
	unfit := regexp.MustCompile(`[^A-Za-z0-9._]+`)
	var proposed []Planned
	for _, part := range g.order() {
		p := g.planned(part)
		stem := cmp.Or(strings.Trim(unfit.ReplaceAllString(p.Applications[0].Name, "-"), "-."), "wave")
		p.Name = stem
		for n := 2; names[p.Name]; n++ {
			p.Name = stem + "-" + strconv.Itoa(n)
		}
		for _, topic := range p.Topics {
			delete(free, topic)
		}
		proposed = append(proposed, p)
		names[p.Name] = true
	}
	slices.SortFunc(proposed, func(a, b Planned) int { return cmp.Or(cmp.Compare(a.Step, b.Step), cmp.Compare(a.Name, b.Name)) })
	return Plan{append(plan.Waves, proposed...), slices.Sorted(maps.Keys(free))}
}

// sortUses returns the uses of the clients that have yet to move, with those of sleeping groups, and the others by wave.
func (e *Estate) sortUses(parts []string, offsets map[string][]string) (staying []Use, moved map[string][]Use) {
	moved = map[string][]Use{}
	seen := map[string]bool{}
	for _, u := range e.Uses {
		if u.Kind == Joins {
			seen[u.Name] = true
		}
		if of := e.MirrorOf(u.Client); u.Front == parts[0] && e.Moved[of] {
			moved[of] = append(moved[of], u)
		} else if u.Front == parts[0] {
			staying = append(staying, u)
		}
	}
	for _, group := range slices.Sorted(maps.Keys(offsets)) {
		c := clients.Client{Front: parts[0], ID: "consumer-" + group + "-1"}
		if seen[group] || e.Moved[e.MirrorOf(c)] {
			continue
		}
		staying = append(staying, Use{Client: c, Kind: Joins, Name: group})
		for _, topic := range offsets[group] {
			staying = append(staying, Use{Client: c, Kind: Reads, Name: topic})
		}
	}
	return staying, moved
}

// graph has a node for each application, and then one for each topic that is written. An edge leads to what must move no later.
type graph struct {
	apps   []*Application
	topics []string
	edges  [][]int
}

func newGraph(apps []*Application, free map[string]bool) *graph {
	g := &graph{apps: apps, edges: make([][]int, len(apps))}
	nodes := map[string]int{}
	for i, a := range apps {
		for _, topic := range a.Writes {
			if _, known := nodes[topic]; !known && free[topic] {
				nodes[topic] = len(g.edges)
				g.topics = append(g.topics, topic)
				g.edges = append(g.edges, nil)
			}
			if t, ok := nodes[topic]; ok {
				g.edges[i] = append(g.edges[i], t)
				g.edges[t] = append(g.edges[t], i)
			}
		}
	}
	for i, a := range apps {
		for _, topic := range a.Reads {
			if t, ok := nodes[topic]; ok {
				g.edges[t] = append(g.edges[t], i)
			}
		}
	}
	return g
}

// component is a set of nodes that can only move together.
type component struct {
	nodes []int
	step  int
}

func (g *graph) order() []component {
	all := make([]int, len(g.edges))
	for i := range all {
		all[i] = i
	}
	return g.components(all)
}

// components returns the strongly connected components among some nodes, each after all that it leads to. This is Tarjan's algorithm.
func (g *graph) components(among []int) (found []component) {
	type mark struct {
		index, low, step int // step is set when the node's component is complete
	}
	marks := make(map[int]*mark, len(among))
	for _, n := range among {
		marks[n] = &mark{}
	}
	var stack []int
	var visit func(n int)
	count := 0
	visit = func(n int) {
		count++
		m, bottom := marks[n], len(stack)
		m.index = count
		m.low = count
		stack = append(stack, n)
		for _, next := range g.edges[n] {
			o := marks[next]
			if o != nil && o.index == 0 {
				visit(next)
			}
			if o != nil && o.step == 0 {
				m.low = min(m.low, o.low)
			}
		}
		if m.low != m.index {
			return
		}
		c := component{nodes: slices.Sorted(slices.Values(stack[bottom:])), step: 1}
		for _, member := range c.nodes {
			for _, next := range g.edges[member] {
				if o := marks[next]; o != nil {
					c.step = max(c.step, o.step+1)
				}
			}
		}
		for _, member := range c.nodes {
			marks[member].step = c.step
		}
		found = append(found, c)
		stack = stack[:bottom]
	}
	for _, n := range among {
		if marks[n].index == 0 {
			visit(n)
		}
	}
	return found
}

// size returns how many of some sorted nodes are applications.
func (g *graph) size(nodes []int) int {
	n, _ := slices.BinarySearch(nodes, len(g.apps))
	return n
}

func (g *graph) planned(c component) Planned {
	p := Planned{Step: c.step}
	for _, n := range c.nodes {
		if n < len(g.apps) {
			p.Applications = append(p.Applications, g.apps[n])
		} else {
			p.Topics = append(p.Topics, g.topics[n-len(g.apps)])
		}
	}
	slices.Sort(p.Topics)
	if len(p.Applications) >= Large {
		p.Holder = g.holder(c.nodes)
	}
	return p
}

// holder finds the topic or application that does most to tie a large wave together, so that the operator knows where to split it. It
// leaves out each of the nodes with the most edges in turn, and measures the largest part that remains.
func (g *graph) holder(nodes []int) (best *Holder) {
	tried := slices.Clone(nodes)
	slices.SortFunc(tried, func(a, b int) int { return cmp.Or(cmp.Compare(len(g.edges[b]), len(g.edges[a])), cmp.Compare(b, a)) })
	for _, without := range tried[:min(len(tried), suspects)] {
		h := &Holder{}
		for _, c := range g.components(slices.DeleteFunc(slices.Clone(nodes), func(n int) bool { return n == without })) {
			h.Largest = max(h.Largest, g.size(c.nodes))
		}
		if without < len(g.apps) {
			h.Application = g.apps[without].Name
		} else {
			h.Topic = g.topics[without-len(g.apps)]
		}
		switch {
		case best == nil || h.Largest < best.Largest:
			// Without this node, the wave falls into the smallest parts so far.
			best = h
		case h.Largest == best.Largest && best.Topic == "" && h.Topic != "":
			// In a tie, a topic wins over an application.
			best = h
		}
	}
	return best
}
