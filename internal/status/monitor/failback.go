package monitor

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// This file keeps the verdict from advising a failback that has just been done. The partitions' states in the ledger show a failback at
// once. But three other inputs are updated only some seconds later: the instances' status reports, the count of diverged records, and the
// last result of the checks before a switch.

// isFollowing reports whether a partition is mirrored from the other cluster, or is being aligned with the other cluster's log. p may be
// nil.
func isFollowing(p *ledger.Partition) bool {
	if p == nil || p.Record == nil || p.Record.State == epoch.StateStopped {
		return false
	}
	if p.Record.State == epoch.StateLogAlignment && p.Record.Error == "" {
		return true
	}
	open := p.Record.Log.Open()
	return open != nil && open.Kind == epoch.Mirrored
}

// withoutDoneFailbacks returns copies of the instances' reports without outdated advice. Advice to fail topics back is outdated if those
// topics are already mirrored again.
func (m *Monitor) withoutDoneFailbacks(reports []*verdict.Report) []*verdict.Report {
	done := func(f verdict.Finding) bool {
		waits := func(topic string) bool { return !isFollowing(m.o.View.Partition(topic, 0)) }
		return verdict.AwaitsFailback(f.Trouble) && len(f.Where) > 0 && !slices.ContainsFunc(f.Where, waits)
	}
	out := make([]*verdict.Report, len(reports))
	for i, r := range reports {
		own := *r // a copy, because other code reads the original
		own.Shares = make(map[string]verdict.Share, len(r.Shares))
		for mirror, share := range r.Shares {
			share.Findings = slices.DeleteFunc(slices.Clone(share.Findings), done)
			own.Shares[mirror] = share
		}
		out[i] = &own
	}
	return out
}

// hasDivergedRecords reports whether the cluster that m monitors still has diverged records. The other cluster's ledger stores the number
// of these records for each partition. A partition that is mirrored again is skipped, because its failback hides the diverged records.
func (p *TwoSites) hasDivergedRecords(m *Monitor) (has bool) {
	p.Other.o.View.Each(func(there *ledger.Partition) {
		if has || isFollowing(m.o.View.Partition(there.Topic, there.Partition)) {
			return
		}
		diverged := latenote.CountOf(p.Other.o.View, there.Record)
		has = diverged != nil && diverged.Offsets > 0
	})
	return has
}

// withdrawStaleNo changes an outdated "Ready to switch: no" in the overview to "not known". The "no" is the result of the last checks
// before a switch. It is outdated if the mirror has been failed back since those checks ran.
func (o *Overview) withdrawStaleNo() {
	for i := range o.Switches {
		c := &o.Switches[i]
		since := func(e Event) bool { return e.Kind == "start" && e.Mirror == c.Mirror && e.At.After(c.At) }
		if !c.Ready && slices.ContainsFunc(o.Events, since) {
			resetCheck(c)
		}
	}
}
