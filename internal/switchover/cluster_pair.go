package switchover

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// ClusterPair is one instance's access to both clusters of a switch. It combines the switch states in their ledgers to find out which
// cluster the clients use.
type ClusterPair struct {
	ID string // this instance's id
	// Halves has this instance's access to each of the two clusters, in the order of the configuration. If the first cluster is read-only
	// for Lockstep, that cluster has no ledger, and its element is nil.
	Halves [2]*ClusterPart
	// Whole is the name of the installation's only mirror, as opposed to the names of that mirror's waves. Whole and Names are empty if the
	// configuration doesn't name the clusters.
	Whole string
	Names [2]string
	Site  string // the name of the cluster next to this instance, or ""
}

// Ledgers iterates over the clusters that have a ledger. For each, it yields the [ClusterPart] that gives access to the cluster and its
// ledger.
func (p *ClusterPair) Ledgers(yield func(*ClusterPart) bool) {
	for _, h := range p.Halves {
		if h != nil && !yield(h) {
			return
		}
	}
}

// Name returns the name by which --to refers to a cluster.
func (p *ClusterPair) Name(c sites.Cluster) string { return cmp.Or(p.Names[c], c.Side().String()) }

// Stored returns the state of a mirror's switch that this instance has last read from a cluster's ledger.
func (p *ClusterPair) Stored(mirror string, c sites.Cluster) ledger.Switch {
	switch h := p.Halves[c]; {
	case h == nil || !h.View.Ready():
		return ledger.Switch{}
	case p.Inherits(mirror, c):
		mirror = p.Whole
	}
	return p.Halves[c].State(mirror)
}

// States returns the result of [ClusterPair.Stored] for both clusters.
func (p *ClusterPair) States(mirror string) sites.States {
	return sites.States{p.Stored(mirror, sites.First).Switch, p.Stored(mirror, sites.Second).Switch}
}

// EffectiveState returns the current state of a mirror's switch. Each cluster's ledger stores a state, and the more recent of the two
// applies. In the result, "source" always means the cluster on which the clients began, and "destination" means the other cluster.
func (p *ClusterPair) EffectiveState(mirror string) epoch.Switch {
	states := p.States(mirror)
	if later, ok := states.Later(); ok && later == sites.First {
		st := states[sites.First]
		st.Side = st.Side.Other()
		return st
	}
	return states[sites.Second]
}

// LedgerLags reports whether the ledger of cluster c is outdated about a mirror's clients. That ledger still says that they use c, but a
// later state in the other ledger has moved them away.
func (p *ClusterPair) LedgerLags(mirror string, c sites.Cluster) bool {
	states := p.States(mirror)
	later, ordered := states.Later()
	return ordered && states.ClientsPer(c) == c && states.ClientsPer(later) != c
}

// OnFirstCluster reports whether a mirror's clients are on the cluster on which they began, which is listed first in the configuration.
func (p *ClusterPair) OnFirstCluster(mirror string) bool {
	return p.EffectiveState(mirror).Side == epoch.SideSource
}

// HasOwnState reports whether a mirror or a wave can have a switch state of its own in a cluster's ledger. A mirror always can. A wave can
// have its own state once the ledger has a WaveNote, which records that the wave was split off from the mirror. Until then, the wave's
// clients move with the mirror's clients.
func (p *ClusterPair) HasOwnState(mirror string, c sites.Cluster) bool {
	if mirror == p.Whole {
		return true
	}
	return p.Halves[c] != nil && wavenote.WaveNote.Find(p.Halves[c].View, mirror) != nil
}

// Inherits reports whether a wave has no switch state of its own in cluster c's ledger, and shares the state of the mirror that it is part
// of. If the installation has only one ledger, the result is always false. Such an installation can have several mirrors, so the given name
// may be that of an unrelated mirror.
func (p *ClusterPair) Inherits(wave string, c sites.Cluster) bool {
	other := p.Halves[c.Other()]
	switch {
	case other == nil:
		return false // The installation has only one ledger.
	case p.HasOwnState(wave, c):
		return false // The wave has a state of its own in this ledger.
	case !p.HasOwnState(wave, c.Other()):
		return true // Neither ledger has split the wave off yet, so its clients still move with the mirror.
	}

	// The wave has its own switch state only in the other ledger, so it may have been switched separately. sites.Covers rules that out
	// before the wave may share the mirror's state.
	return sites.Covers(p.Halves[c].State(p.Whole).Switch, other.State(p.Whole).Switch, other.State(wave).Switch)
}

// FrontIDs returns the sorted ids of the instances that are registered in either ledger as serving a front of the mirror.
func (p *ClusterPair) FrontIDs(mirror string) (ids []string) {
	for h := range p.Ledgers {
		ids = slices.AppendSeq(ids, maps.Keys(h.Fronts(mirror)))
	}
	return slices.Compact(slices.Sorted(slices.Values(ids)))
}
