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
	// Halves has this instance's access to each of the two clusters. The first element is nil if Lockstep only reads from the first
	// cluster, which then has no ledger.
	Halves [2]*ClusterPart
	// Whole is the name of the installation's only mirror, as opposed to the names of that mirror's waves. Whole and Names are empty if the
	// configuration doesn't name the clusters.
	Whole string
	Names [2]string
	Site  string // the name of the cluster next to this instance, or ""
}

// Ledgers yields the instance's part for each cluster that has a ledger.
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

// EffectiveState returns the state of a mirror's switch from the ledger that has the later state. In the result, "source" always means the
// first cluster, and "destination" the second.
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

// OnFirstCluster reports whether a mirror's clients are on the first cluster.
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

// Inherits reports whether, in a cluster's ledger, the whole mirror's switch state also applies to the wave. The result is always false if
// the installation has only one ledger, because the name may then belong to an unrelated mirror.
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

	// Only the other ledger has split the wave off, and the wave may have been switched separately since then.
	return sites.Covers(p.Halves[c].State(p.Whole).Switch, other.State(p.Whole).Switch, other.State(wave).Switch)
}

// FrontIDs returns the sorted ids of the instances that are registered in either ledger as serving a front of the mirror.
func (p *ClusterPair) FrontIDs(mirror string) (ids []string) {
	for h := range p.Ledgers {
		ids = slices.AppendSeq(ids, maps.Keys(h.Fronts(mirror)))
	}
	return slices.Compact(slices.Sorted(slices.Values(ids)))
}
