package cutover

import (
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/sites"
)

// InUse returns the cluster that has the clients of a wave, as far as this instance knows. For any other name it returns that of
// the mirror's own clients.
func (p *Pair) InUse(wave string) sites.Cluster {
	for _, x := range *p.parts.Load() {
		if x.mirror == wave {
			return x.inUse()
		}
	}
	return p.whole.inUse()
}

func (p *part) inUse() sites.Cluster {
	s := p.states(p.mirror)
	if c, ok := s.Later(); ok {
		return s.Says(c)
	}
	return p.effect.Load().at
}

// States yields what both ledgers say of the mirror, and of each of its waves. It does not block.
func (p *Pair) States(yield func(sites.States) bool) {
	for _, name := range *p.named.Load() {
		if !yield(p.states(name)) {
			return
		}
	}
}

// Standing describes both clusters as one instance sees them.
type Standing struct {
	Clusters [2]ClusterStanding `json:"clusters"`
	InUse    string             `json:"in_use"`
	Apart    []string           `json:"apart,omitempty"` // the waves whose clients are on the other cluster
	// Disputed says that each cluster was put in use without the other's knowledge. No front moves until an operator decides.
	Disputed bool   `json:"disputed"`
	Shut     string `json:"shut,omitempty"` // why this instance's front shows neither
}

// Other returns the name of the cluster that is not InUse.
func (s Standing) Other() string {
	if s.Clusters[0].Name == s.InUse {
		return s.Clusters[1].Name
	}
	return s.Clusters[0].Name
}

// On returns the name of the cluster that has the clients of the mirror, or of a wave.
func (s Standing) On(mirror string) string {
	if slices.Contains(s.Apart, mirror) {
		return s.Other()
	}
	return s.InUse
}

// ClusterStanding is one cluster's part of a [Standing].
type ClusterStanding struct {
	Name     string    `json:"name"`
	Readable bool      `json:"readable"`        // this instance reads its ledger
	Served   time.Time `json:"served,omitzero"` // a front showed it then, and at most a few seconds longer
	// Claimed is when it was put in use with --lost, unless the other cluster's ledger has heard of that.
	Claimed time.Time `json:"claimed,omitzero"`
	// Silent are the instances whose fronts have not followed since it was last put in use with --lost.
	Silent []string `json:"silent,omitempty"`
	// Emptied says that its ledger lacks what the other one has heard from it, so the ledger or the whole cluster was replaced.
	Emptied bool `json:"emptied,omitempty"`
	// Unfenced says that the clients have left it without a fence, and that nobody has asked for a failback since.
	Unfenced bool `json:"unfenced"`
}

// Standing asks no cluster.
func (p *Pair) Standing() Standing {
	s, at := p.states(p.o.Mirror), p.whole.inUse()
	out := Standing{InUse: p.o.Names[at]}
	for _, c := range []sites.Cluster{sites.First, sites.Second} {
		x := ClusterStanding{Name: p.o.Names[c], Readable: p.view(c).Fresh(), Served: p.served(c)}
		if s[c].Claim > s[c.Other()].LeaderSeq {
			x.Claimed = p.stored(p.o.Mirror, c).At
		}
		if s[c].Claim > 0 && s.Says(c) == c && s[c].Settled() && x.Readable {
			acks := p.view(c).Members(p.o.Mirror)
			x.Silent = slices.DeleteFunc(p.o.Halves[c].fronts(p.o.Mirror), func(id string) bool { return acks[id].Seq >= s[c].Claim })
		}
		x.Emptied = x.Readable && s[c].Seq == 0 && s.Behind(c)
		out.Clusters[c] = x
	}
	for _, x := range *p.parts.Load() {
		s := p.states(x.mirror)
		_, agreed := s.Later()
		if out.Disputed = out.Disputed || !agreed; x.inUse() != at {
			out.Apart = append(out.Apart, x.mirror)
		}
		if err := x.effect.Load().shut; err != nil && out.Shut == "" {
			out.Shut = err.Error()
		}
		for c := range out.Clusters {
			out.Clusters[c].Unfenced = out.Clusters[c].Unfenced || x.awaitsFailback(sites.Cluster(c), s[c])
		}
	}
	return out
}

// awaitsFailback reports whether a partition that the clients have left on c without a fence does not follow yet.
func (p *part) awaitsFailback(c sites.Cluster, st epoch.Switch) bool {
	return st.Unfenced && st.Side == epoch.SideSource && slices.ContainsFunc(p.o.Halves[c.Other()].partitions(p.mirror), func(there *ledger.Partition) bool {
		here := p.view(c).Partition(there.Topic, there.Partition)
		return there.Mark() > 0 && stopped(there) && (here == nil || here.Record != nil && stopped(here) && here.Mark() <= st.Keep)
	})
}

// Describe sends nothing, as [Service.Describe] does.
func (p *Pair) Describe(chan<- *prometheus.Desc) {}

// Collect implements [prometheus.Collector], in place of the halves.
func (p *Pair) Collect(out chan<- prometheus.Metric) {
	s := p.Standing()
	for _, c := range s.Clusters {
		labels := prometheus.Labels{"cluster": c.Name}
		out <- gauge("lockstep_cluster_in_use", "1 for each cluster that has clients. Both do while waves move, and if each was put in use without the other.",
			c.Name == s.InUse || s.Disputed || len(s.Apart) > 0, labels)
		out <- gauge("lockstep_cluster_readable", "1 while this instance reads the cluster's ledger.", c.Readable, labels)
	}
	for _, x := range *p.parts.Load() {
		e := x.effect.Load()
		collectFront(out, x.mirror, e.shut == nil && e.step < epoch.SwitchFenced)
		if idle := p.o.Halves[x.inUse().Other()]; slices.Contains(idle.o.View.Switched(), x.mirror) {
			idle.collectSwitch(out, x.mirror)
		}
	}
}
