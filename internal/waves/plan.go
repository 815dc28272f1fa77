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

// Plan is a proposal for dividing a mirror's applications and topics into the smallest waves that can be switched one after another.
type Plan struct {
	// Waves lists the waves that have already moved, followed by the proposed waves in the order in which they can move.
	Waves []PlannedWave `json:"waves"`
	// Rest lists the topics that belong to no wave of the plan, because no front has observed a client writing to them.
	Rest []string `json:"rest"`
}

// PlannedWave is one wave in a proposal for dividing a mirror into waves. It has the applications and topics that move together, and their
// place in the order of switches.
type PlannedWave struct {
	Name string `json:"name"`
	// Step is 0 for a wave that has moved. Any other wave can move once all waves with a lower Step have moved.
	Step         int            `json:"step"`
	Applications []*Application `json:"applications"`
	Topics       []string       `json:"topics"`
	Hub          *Hub           `json:"holder,omitempty"` // set only for a wave with at least MinAppsForHub applications
}

// Hub is the topic or application that does most to tie a large proposed wave together. Removing it would split the wave into smaller parts
// than removing any other candidate. It shows the operator where to split the wave.
type Hub struct {
	Topic       string `json:"topic,omitempty"`
	Application string `json:"application,omitempty"`
	Largest     int    `json:"largest"` // the number of applications in the largest part that would remain without the hub
}

const (
	// MinAppsForHub is the minimum number of applications in a proposed wave for which the plan suggests where to split the wave ([Hub]).
	MinAppsForHub = 5
	// maxHubCandidates limits how many topics and applications are tried in the search for the best place to split a large wave.
	maxHubCandidates = 40
)

// Wave returns the definition that selects the proposed wave's topics, groups and clients.
func (p *PlannedWave) Wave() Wave {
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

// Propose plans the waves of a mirror. parts has the mirror's name, followed by the names of its existing waves. taken has further names
// that no new wave may get. offsets lists the topics in which each group has committed offsets, so that the plan includes consumers that
// are not running.
func (e *Topology) Propose(parts, taken []string, offsets map[string][]string) Plan {
	var plan Plan
	staying, moved := e.splitUses(parts, offsets)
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
			plan.Waves = append(plan.Waves, PlannedWave{Name: name, Applications: groupApplications(moved[name]), Topics: topics[name]})
			names[name] = true
			continue
		}
		for _, topic := range topics[name] {
			free[topic] = true
		}
	}
	names[parts[0]] = true
	g := newGraph(groupApplications(staying), free)
	unfit := regexp.MustCompile(`[^A-Za-z0-9._]+`)
	var proposed []PlannedWave
	for _, part := range g.order() {
		p := g.toWave(part)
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
	slices.SortFunc(proposed, func(a, b PlannedWave) int { return cmp.Or(cmp.Compare(a.Step, b.Step), cmp.Compare(a.Name, b.Name)) })
	return Plan{append(plan.Waves, proposed...), slices.Sorted(maps.Keys(free))}
}

// splitUses divides the fronts' observations of a mirror's clients by whether the clients have moved. moved is keyed by wave. parts[0] is
// the mirror's name.
//
// The parameter offsets lists the topics in which each group has committed offsets. If no front has observed one of these groups, splitUses
// adds a made-up consumer of the group's topics to staying.
func (e *Topology) splitUses(parts []string, offsets map[string][]string) (staying []Use, moved map[string][]Use) {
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

// graph is the directed graph of applications and topics from which waves are proposed. An edge from A to B means that B must move no later
// than A. The applications have the lowest node numbers, and the topics that they write have the rest.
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

// component is a strongly connected component of the graph of applications and topics. Its nodes can only move to the other cluster
// together, so it becomes one proposed wave.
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

// components returns the strongly connected components of the subgraph with the given nodes, using Tarjan's algorithm. Each component comes
// after all components that its edges lead to.
func (g *graph) components(among []int) (found []component) {
	type nodeState struct {
		index, low, step int // step is set when the node's component is complete
	}
	states := make(map[int]*nodeState, len(among))
	for _, n := range among {
		states[n] = &nodeState{}
	}
	var stack []int
	var visit func(n int)
	count := 0
	visit = func(n int) {
		count++
		m, bottom := states[n], len(stack)
		m.index = count
		m.low = count
		stack = append(stack, n)
		for _, next := range g.edges[n] {
			o := states[next]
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
				if o := states[next]; o != nil {
					c.step = max(c.step, o.step+1)
				}
			}
		}
		for _, member := range c.nodes {
			states[member].step = c.step
		}
		found = append(found, c)
		stack = stack[:bottom]
	}
	for _, n := range among {
		if states[n].index == 0 {
			visit(n)
		}
	}
	return found
}

// countApps returns how many of the nodes are applications. nodes must be sorted.
func (g *graph) countApps(nodes []int) int {
	n, _ := slices.BinarySearch(nodes, len(g.apps))
	return n
}

func (g *graph) toWave(c component) PlannedWave {
	p := PlannedWave{Step: c.step}
	for _, n := range c.nodes {
		if n < len(g.apps) {
			p.Applications = append(p.Applications, g.apps[n])
		} else {
			p.Topics = append(p.Topics, g.topics[n-len(g.apps)])
		}
	}
	slices.Sort(p.Topics)
	if len(p.Applications) >= MinAppsForHub {
		p.Hub = g.findHub(c.nodes)
	}
	return p
}

// findHub finds the topic or application that does most to tie a large wave together, so that the operator knows where to split the wave.
// It tries the nodes that have the most edges. It removes each of these nodes in turn, and measures the largest part that remains.
func (g *graph) findHub(nodes []int) (best *Hub) {
	tried := slices.Clone(nodes)
	slices.SortFunc(tried, func(a, b int) int { return cmp.Or(cmp.Compare(len(g.edges[b]), len(g.edges[a])), cmp.Compare(b, a)) })
	for _, without := range tried[:min(len(tried), maxHubCandidates)] {
		h := &Hub{}
		for _, c := range g.components(slices.DeleteFunc(slices.Clone(nodes), func(n int) bool { return n == without })) {
			h.Largest = max(h.Largest, g.countApps(c.nodes))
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
