package monitor

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// The ledger knows of a failback at once. The instances' reports, the count of late records and the stored check of a switch
// take some seconds, in which they would ask for what has just been done. This file leaves such advice out.

// follows reports whether a partition's log is in step with the other cluster's, or is being brought there. p may be nil.
func follows(p *ledger.Partition) bool {
	if p == nil || p.Record == nil || p.Record.State == epoch.StateStopped {
		return false
	}
	if p.Record.State == epoch.StateLogAlignment && p.Record.Error == "" {
		return true
	}
	open := p.Record.Log.Open()
	return open != nil && open.Kind == epoch.Mirrored
}

// withoutDoneFailbacks returns the reports without their calls for a failback of topics that follow already.
func (m *Monitor) withoutDoneFailbacks(reports []*verdict.Report) []*verdict.Report {
	done := func(f verdict.Finding) bool {
		waits := func(topic string) bool { return !follows(m.o.View.Partition(topic, 0)) }
		return verdict.AwaitsFailback(f.Trouble) && len(f.Where) > 0 && !slices.ContainsFunc(f.Where, waits)
	}
	out := make([]*verdict.Report, len(reports))
	for i, r := range reports {
		own := *r // others read the original
		own.Shares = make(map[string]verdict.Share, len(r.Shares))
		for mirror, share := range r.Shares {
			share.Findings = slices.DeleteFunc(slices.Clone(share.Findings), done)
			own.Shares[mirror] = share
		}
		out[i] = &own
	}
	return out
}

// hasLateRecords reports whether m's cluster still has records that the other half counts as late. A failback cuts those
// of a partition that follows.
func (p *Pair) hasLateRecords(m *Monitor) (has bool) {
	p.Other.o.View.Each(func(there *ledger.Partition) {
		if has || follows(m.o.View.Partition(there.Topic, there.Partition)) {
			return
		}
		late := latenote.CountOf(p.Other.o.View, there.Record)
		has = late != nil && late.Offsets > 0
	})
	return has
}

// withdrawBeforeFailback takes back a "no" that was stored before the mirror began again.
func (o *Overview) withdrawBeforeFailback() {
	for i := range o.Switches {
		c := &o.Switches[i]
		since := func(e Event) bool { return e.Kind == "start" && e.Mirror == c.Mirror && e.At.After(c.At) }
		if !c.Ready && slices.ContainsFunc(o.Events, since) {
			forget(c)
		}
	}
}
