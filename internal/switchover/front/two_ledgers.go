package front

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// twoLedgers are the rules at two sites.
type twoLedgers struct{ s *Service }

// WithTwoLedgers returns a service for two sites, which does nothing until Run.
func WithTwoLedgers(halves [2]*routing.Service, o Options) *Service {
	o.Dir = "" // a front reads the ledger of the cluster that it shows, so it needs no proof
	return newService(halves, o, func(s *Service) rules { return twoLedgers{s} })
}

func (r twoLedgers) Driven() []string                { return slices.Sorted(maps.Keys(r.s.second.AllFronts())) }
func (twoLedgers) decide(f sites.Facts) sites.Course { return sites.Decide(f) }
func (twoLedgers) doWithoutLedger(context.Context)   {}

func (r twoLedgers) warnIfShut(ctx context.Context, mirror string, c sites.Course) {
	if c.Shut != "" && backoff.Sleep(ctx, 2*time.Second) { // a start passes through such states
		r.s.o.Logger.Warn("the front is shut: `lockstep status` says what to do",
			"mirror", mirror, "why", c.Shut, "cluster", r.s.Names[c.At])
	}
}

// refuses is true for a planned attempt that this ledger leads. One of this installation asks only the other ledger, and one that
// asks here would not reach the front.
func (twoLedgers) refuses(st ledger.Switch) bool { return !st.Settled() && !st.Lost && st.Leader == "" }

func (twoLedgers) attend(ctx context.Context, d *driver, h *routing.Service) {
	var agreeing sync.WaitGroup
	defer agreeing.Wait()
	agreeing.Go(func() { d.agree(ctx, h.Cluster) })
	d.acknowledge(ctx, h)
}

// cutOut first reads the other ledger, or an instance that has just started would take a wave for new that has moved already.
func (twoLedgers) cutOut(ctx context.Context, h *routing.Service, wave, mirror string) error {
	brief, cancel := context.WithTimeout(ctx, timing.UnheardAfter)
	_ = h.Halves[h.Cluster.Other()].View.WaitReady(brief) // a wave can begin while the other site is away
	cancel()
	switch {
	case !h.Inherits(wave, h.Cluster): // the other ledger's decision counts
		return h.Writer.PutNotes(ctx, wavenote.WaveNote.New(wave, wavenote.Wave{Of: mirror}))
	case h.State(mirror).Seq == 0:
		return ledger.ErrOvertaken // the mirror's first state is about to be stored
	}
	return h.CutOut(ctx, wave, mirror)
}

// agree copies the other ledger's decisions into c's. Every instance does so, because any of them may be the only one
// that has heard of a decision before its site was lost. It also notes there when the front shows c.
func (d *driver) agree(ctx context.Context, c sites.Cluster) {
	var doubted time.Time
	for more := true; more; {
		wait := d.await(ctx, nil)
		_, here := d.Halves[c].View.SyncedSince(doubted) // due reads plain views, as the usual case must, so it has to come after these
		_, there := d.Halves[c.Other()].View.SyncedSince(doubted)
		next, due, unusual := d.due(c)
		switch {
		case !due || !d.Halves[c].View.Fresh():
			doubted = time.Time{} // There is nothing to copy, or this ledger has not been read lately.
		case unusual && doubted.IsZero():
			doubted = time.Now() // This ledger seems to have lost states, but its view may only be lagging.
		case unusual && (!here || !there):
			// Both ledgers must first have been read to their ends since then.
		default:
			try, cancel := context.WithTimeout(ctx, switchover.AskLimit)
			err := d.Halves[c].Store(try, d.mirror, next)
			cancel()
			if err != nil && ctx.Err() == nil && !errors.Is(err, ledger.ErrOvertaken) {
				d.o.Logger.Warn("this cluster's ledger does not know yet where the clients are", "cluster", d.Names[c], "err", err)
				backoff.Sleep(ctx, switchover.RetryPause)
			}
		}

		// The note tells a front that can't read the other ledger that this cluster has been in use lately (W24).
		if e := d.effect.Load(); e.shows(c) && e.Step == epoch.SwitchSettled && time.Since(d.served(c)) > timing.ServedEvery {
			try, cancel := context.WithTimeout(ctx, time.Second)
			_ = d.Halves[c].Writer.PutNotes(try, servedNote.New(d.Whole, time.Now().UTC())) // the next round tries again
			cancel()
		}
		more = wait()
	}
}

// due returns the switch's state that cluster c's ledger lacks, and whether there is one to store. unusual says that this ledger seems to
// have lost states. That rests on an entry's absence, which only a full read proves.
func (d *driver) due(c sites.Cluster) (next ledger.Switch, due, unusual bool) {
	own := d.Stored(d.mirror, c)
	theirs := d.Stored(d.mirror, c.Other())
	var s sites.States
	s[c] = own.Switch
	s[c.Other()] = theirs.Switch
	switch {
	case own.Err != nil || theirs.Err != nil:
		return next, false, false // A state can't be read.
	case !theirs.Settled():
		return next, false, false // The other ledger has a switch under way, which copies its own states. Only the outcome is copied here.
	case !d.Born(d.mirror, c):
		return next, false, false // This ledger doesn't know the wave yet. The wave must first inherit its mirror's state there.
	case own.Seq == 0 && theirs.Seq == 0:
		// Neither ledger has a state. The first state says that the clients are on the cluster that is first in the configuration, and goes
		// into its ledger. Only the mirror (Whole) gets it, because waves inherit theirs. It would draw clients back to old data if they
		// had moved, so the second ledger must have been read lately, and nothing may suggest a move.
		next.Switch = sites.Start()
		getsFirstState := d.mirror == d.Whole && c == sites.First
		return next, getsFirstState && d.Halves[sites.Second].View.Fresh() && d.untouched(), false
	}
	next.Switch, due = s.Copy(c, d.Names[c.Other()])
	next.By = theirs.By
	next.AbortReason = theirs.AbortReason
	return next, due, s.Behind(c)
}

// untouched reports whether nothing suggests that the clients have left the first cluster without a trace in a switch.
func (d *driver) untouched() bool {
	var copies []*ledger.Partition
	for _, name := range *d.named.Load() {
		copies = append(copies, d.Halves[sites.Second].Partitions(name)...)
	}

	switch {
	case slices.ContainsFunc(d.Halves[sites.First].View.All(), lost), slices.ContainsFunc(d.Halves[sites.Second].View.All(), lost):
		return false // A ledger has lost a partition's entries, and may have lost a switch's state with them.
	case len(copies) == 0:
		return true // Nothing is mirrored yet.
	}

	// If every copy is STOPPED, an operator has failed the mirror over without a switch.
	return slices.ContainsFunc(copies, func(x *ledger.Partition) bool { return !x.Stopped() })
}
