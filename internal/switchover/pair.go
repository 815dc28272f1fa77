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

// Pair is a source and a destination, as one instance has them.
type Pair struct {
	ID     string   // of this instance
	Halves [2]*Half // the first is nil if that cluster is only read, and so has no ledger
	// Whole is the one mirror, out of which the waves are cut. It and Names are empty if the configuration doesn't name the clusters.
	Whole string
	Names [2]string
	Site  string // the name of the cluster next to this instance, or ""
}

// Ledgers yields the halves that there are.
func (p *Pair) Ledgers(yield func(*Half) bool) {
	for _, h := range p.Halves {
		if h != nil && !yield(h) {
			return
		}
	}
}

// Name returns what --to calls a cluster.
func (p *Pair) Name(c sites.Cluster) string { return cmp.Or(p.Names[c], c.Side().String()) }

// Stored returns what this instance has last read of a switch in a cluster's ledger.
func (p *Pair) Stored(mirror string, c sites.Cluster) ledger.Switch {
	switch h := p.Halves[c]; {
	case h == nil || !h.View.Ready():
		return ledger.Switch{}
	case p.Inherits(mirror, c):
		mirror = p.Whole
	}
	return p.Halves[c].State(mirror)
}

// States returns that for both clusters.
func (p *Pair) States(mirror string) sites.States {
	return sites.States{p.Stored(mirror, sites.First).Switch, p.Stored(mirror, sites.Second).Switch}
}

// Where returns the state of a switch with the sides of the second half. It goes by the ledger that counts.
func (p *Pair) Where(mirror string) epoch.Switch {
	states := p.States(mirror)
	if later, ok := states.Later(); ok && later == sites.First {
		st := states[sites.First]
		st.Side = st.Side.Other()
		return st
	}
	return states[sites.Second]
}

// Lags reports whether a cluster's ledger still has a mirror's clients, although the one that counts has taken them.
func (p *Pair) Lags(mirror string, c sites.Cluster) bool {
	states := p.States(mirror)
	later, ordered := states.Later()
	return ordered && states.Says(c) == c && states.Says(later) != c
}

// Stays reports whether a mirror's clients are on the first cluster.
func (p *Pair) Stays(mirror string) bool { return p.Where(mirror).Side == epoch.SideSource }

// Born reports whether a name can have a switch state of its own in a cluster's ledger. The whole mirror always can. A wave can once it
// is cut out of the mirror, which a WaveNote in that ledger records. Until then, its clients move with the mirror's.
func (p *Pair) Born(mirror string, c sites.Cluster) bool {
	if mirror == p.Whole {
		return true
	}
	return p.Halves[c] != nil && wavenote.WaveNote.Find(p.Halves[c].View, mirror) != nil
}

// Inherits reports whether the mirror's state stands for a wave's in a cluster's ledger. It never does in a ledger that stands
// alone, where a name may be that of any other mirror.
func (p *Pair) Inherits(wave string, c sites.Cluster) bool {
	other := p.Halves[c.Other()]
	switch {
	case other == nil:
		return false // This ledger stands alone.
	case p.Born(wave, c):
		return false // The wave has a state of its own in this ledger.
	case !p.Born(wave, c.Other()):
		return true // Neither ledger has cut the wave out yet, so its clients are still the mirror's.
	}

	// Only the other ledger has cut the wave out, and it may have moved by itself since.
	return sites.Covers(p.Halves[c].State(p.Whole).Switch, other.State(p.Whole).Switch, other.State(wave).Switch)
}

// FrontIDs returns the instances that have a front of a mirror by either ledger, sorted.
func (p *Pair) FrontIDs(mirror string) (ids []string) {
	for h := range p.Ledgers {
		ids = slices.AppendSeq(ids, maps.Keys(h.Fronts(mirror)))
	}
	return slices.Compact(slices.Sorted(slices.Values(ids)))
}
