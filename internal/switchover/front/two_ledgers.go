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

// twoLedgers holds the rules that decide to which cluster, if any, the fronts pass clients. It is for an installation at two sites, where
// each cluster has a ledger.
type twoLedgers struct{ s *Service }

// WithTwoLedgers returns a service for an installation at two sites. The service does nothing until Run is called.
func WithTwoLedgers(routers [2]*routing.Service, o Options) *Service {
	// Dir is for files that let a front serve the source while the destination's ledger is down. At two sites they are not needed, because
	// each cluster has its own ledger.
	o.Dir = ""
	return newService(routers, o, func(s *Service) rules { return twoLedgers{s} })
}

func (r twoLedgers) Driven() []string                  { return slices.Sorted(maps.Keys(r.s.second.AllFronts())) }
func (twoLedgers) decide(f sites.Facts) sites.Decision { return sites.Decide(f) }
func (twoLedgers) doWithoutLedger(context.Context)     {}

func (r twoLedgers) warnIfShut(ctx context.Context, mirror string, c sites.Decision) {
	if c.Shut != "" && backoff.Sleep(ctx, 2*time.Second) { // the front is shut briefly whenever the instance starts
		r.s.o.Logger.Warn("the front is shut: `lockstep status` says what to do",
			"mirror", mirror, "why", c.Shut, "cluster", r.s.Names[c.At])
	}
}

// refuses reports whether the front declines to take part in the switch that has the state st. At two sites, a planned switch stores its
// states in one ledger, and repeats them in the other ledger with the field Leader set. The switch must wait for the fronts'
// acknowledgements in that other ledger, which controls the fronts. So the front declines if a planned switch's state has no Leader.
func (twoLedgers) refuses(st ledger.Switch) bool { return !st.Settled() && !st.Lost && st.Leader == "" }

func (twoLedgers) attend(ctx context.Context, d *driver, h *routing.Service) {
	var copying sync.WaitGroup
	defer copying.Wait()
	copying.Go(func() { d.copyDecisions(ctx, h.Cluster) })
	d.acknowledge(ctx, h)
}

// splitOffWave gives a new wave a switch state of its own. It first waits until the other cluster's ledger has been read, because that
// ledger may show that the wave has already moved. Otherwise an instance that has just started could treat such a wave as new.
func (twoLedgers) splitOffWave(ctx context.Context, h *routing.Service, wave, mirror string) error {
	brief, cancel := context.WithTimeout(ctx, timing.LedgerSilentAfter)
	// a timeout is ignored, so that a wave can be added while the other site is down
	_ = h.Halves[h.Cluster.Other()].View.WaitReady(brief)
	cancel()
	switch {
	case !h.Inherits(wave, h.Cluster): // the wave has its own state in the other ledger, so it must not inherit the mirror's
		return h.Writer.PutNotes(ctx, wavenote.WaveNote.New(wave, wavenote.Wave{Of: mirror}))
	case h.State(mirror).Seq == 0:
		// The mirror has no state yet for the wave to inherit. copyDecisions is about to store one, and this error makes the caller retry
		// without a warning.
		return ledger.ErrOvertaken
	}
	return h.InitWave(ctx, wave, mirror)
}

// copyDecisions copies the outcome of each switch from the other cluster's ledger into the ledger of cluster c. Every instance does so,
// because any instance may be the only one that read the outcome before the other site was lost. copyDecisions also updates the entry in
// c's ledger that has the last time at which a front passed clients to c.
func (d *driver) copyDecisions(ctx context.Context, c sites.Cluster) {
	var suspectedAt time.Time
	for more := true; more; {
		wait := d.changeWaiter(ctx, nil)
		// Find out whether both ledgers have been read to their ends before calling stateToCopy. In the opposite order, stateToCopy could
		// use older contents than ownRead and otherRead promise.
		_, ownRead := d.Halves[c].View.SyncedSince(suspectedAt)
		_, otherRead := d.Halves[c.Other()].View.SyncedSince(suspectedAt)
		next, due, seemsLost := d.stateToCopy(c)
		switch {
		case !due || !d.Halves[c].View.Fresh():
			suspectedAt = time.Time{} // There is nothing to copy, or this ledger has not been read recently.
		case seemsLost && suspectedAt.IsZero():
			// The other ledger refers to a switch state that this ledger doesn't have. Either it was lost, or this instance has not read it
			// yet.
			suspectedAt = time.Now()
		case seemsLost && (!ownRead || !otherRead):
			// Wait until both ledgers have been read to their ends since states first seemed to be lost.
		default:
			try, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
			err := d.Halves[c].Store(try, d.mirror, next)
			cancel()
			if err != nil && ctx.Err() == nil && !errors.Is(err, ledger.ErrOvertaken) {
				d.o.Logger.Warn("this cluster's ledger does not know yet where the clients are", "cluster", d.Names[c], "err", err)
				backoff.Sleep(ctx, switchover.RetryPause)
			}
		}

		// Store when this cluster last had clients. A front that can't read the other ledger opens only if that time is recent (W24).
		if e := d.applied.Load(); e.serves(c) && e.Step == epoch.SwitchSettled && time.Since(d.lastServed(c)) > timing.InUseNoteInterval {
			try, cancel := context.WithTimeout(ctx, time.Second)
			_ = d.Halves[c].Writer.PutNotes(try, servedNote.New(d.Whole, time.Now().UTC())) // the next round tries again
			cancel()
		}
		more = wait()
	}
}

// stateToCopy returns the switch state that cluster c's ledger must store to catch up with the other ledger, and whether there is one.
//
// seemsLost means that the other ledger refers to a state that c's ledger doesn't have. The instance may just not have read that state yet,
// so the caller must confirm the loss by reading both ledgers to their ends.
func (d *driver) stateToCopy(c sites.Cluster) (next ledger.Switch, due, seemsLost bool) {
	own := d.Stored(d.mirror, c)
	theirs := d.Stored(d.mirror, c.Other())
	var s sites.States
	s[c] = own.Switch
	s[c.Other()] = theirs.Switch
	switch {
	case own.Err != nil || theirs.Err != nil:
		return next, false, false // A state can't be read.
	case !theirs.Settled():
		// A switch is under way, and writes its states to both ledgers itself. stateToCopy handles only the state in which a switch has
		// ended.
		return next, false, false
	case !d.HasOwnState(d.mirror, c):
		// This ledger doesn't list the wave yet. The wave must first inherit its mirror's state in this ledger.
		return next, false, false
	case own.Seq == 0 && theirs.Seq == 0:
		// Neither ledger has a switch state, so one must be created. It says that the clients are on the first cluster of the
		// configuration, and goes into that cluster's ledger. Waves get none, because they inherit their mirror's state.
		//
		// If the clients had already moved, this state would send them back to old data. So store it only if the other cluster's ledger has
		// been read recently, and nothing suggests a failover or a lost ledger.
		next.Switch = sites.InitialState()
		getsFirstState := d.mirror == d.Whole && c == sites.First
		return next, getsFirstState && d.Halves[sites.Second].View.Fresh() && d.noSignOfMove(), false
	}
	next.Switch, due = s.Copy(c, d.Names[c.Other()])
	next.By = theirs.By
	next.AbortReason = theirs.AbortReason
	return next, due, s.Behind(c)
}

// noSignOfMove reports whether the clients can be assumed to be on the cluster on which they began. It is called when neither ledger has a
// switch state. The clients may have moved all the same, if a ledger was lost or an operator has failed the mirror over.
func (d *driver) noSignOfMove() bool {
	var copies []*ledger.Partition
	for _, name := range *d.allNames.Load() {
		copies = append(copies, d.Halves[sites.Second].Partitions(name)...)
	}

	switch {
	case slices.ContainsFunc(d.Halves[sites.First].View.All(), entriesLost), slices.ContainsFunc(d.Halves[sites.Second].View.All(), entriesLost):
		return false // A ledger has lost a partition's entries, and may have lost a switch's state with them.
	case len(copies) == 0:
		return true // Nothing is mirrored yet.
	}

	// If every copy is STOPPED, an operator has failed the mirror over without a switch.
	return slices.ContainsFunc(copies, func(x *ledger.Partition) bool { return !x.Stopped() })
}
