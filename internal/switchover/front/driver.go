package front

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// driver opens, shuts and redirects this instance's front of one mirror or wave, according to the state of its switch in the ledgers. It
// also acknowledges each state.
type driver struct {
	*Service
	mirror string
	front  switchover.Front // nil if this instance has no front of the mirror
	wave   bool
	end    func() // ends the driver; nil until the driver runs, and used only by Run

	applied    atomic.Pointer[appliedDecision]
	open       atomic.Bool
	registered [2]atomic.Bool   // for each cluster, whether the front is registered in its ledger
	wakeUps    [3]chan struct{} // one channel for each cluster's acknowledge loop, and one for followLedgers

	// Only the goroutine that runs openOrShut uses the following fields.
	at                 sites.Cluster
	everOpened, fenced bool
	clientStats        switchover.ClientStats
	writes             writeTracker
}

// appliedDecision describes what a front is doing in the current state of a switch, such as passing clients to one cluster or making them
// wait. It includes the acknowledgement of that state, which the instance stores in the ledger.
type appliedDecision struct {
	sites.Decision
	ack ledger.SwitchAck
	// touched has the topics that clients have written to since ARMED. It is set only for the state FENCED, and only if the writes were
	// tracked.
	touched    *ledger.Touched
	everOpened bool // everOpened means that the front has passed clients on before, most recently to the cluster in Decision.At.
}

func (e *appliedDecision) serves(c sites.Cluster) bool {
	return e.everOpened && e.Shut == "" && e.At == c
}

func newDriver(s *Service, mirror string, front switchover.Front, wave bool) *driver {
	d := &driver{Service: s, mirror: mirror, front: front, wave: wave}
	d.applied.Store(&appliedDecision{Decision: sites.Decision{Shut: sites.Unread}})
	for i := range d.wakeUps {
		d.wakeUps[i] = make(chan struct{}, 1)
	}
	return d
}

func (d *driver) wake() {
	for _, c := range d.wakeUps {
		ctxsync.Wake(c)
	}
}

func (d *driver) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	all, cancel := context.WithTimeout(ctx, ledgerWait)
	defer cancel()
	for h := range d.Ledgers {
		wg.Go(func() {
			if h.AwaitLedger(ctx) {
				d.wake()
				d.attend(ctx, d, d.routers[h.Cluster])
			}
		})
	}
	for h := range d.Ledgers {
		// Wait for both ledgers, because the ledger that is read first may be missing a decision that the other has.
		_ = h.View.WaitReady(all)
	}
	d.followLedgers(ctx)
}

// facts gathers from the ledgers what is needed to decide to which cluster the front passes clients. It also updates the times in its
// argument. For each cluster, that is the last time at which the front passed clients to the cluster and could read its ledger.
func (d *driver) facts(worked *[2]time.Time) sites.Facts {
	f := sites.Facts{SourceOverride: d.sourceOverride(d.mirror), Unheard: !d.o.Promise.MayServe()}
	for h := range d.Ledgers {
		c := h.Cluster
		// These values are read before the switch's state, so that the state is at least as new as they are.
		site := sites.ClusterFacts{
			Registered: d.registered[c].Load(),
			Ready:      h.View.Ready(),
			Fresh:      h.View.Fresh(),
			Serving:    d.applied.Load().serves(c),
			Local:      d.Site == d.Names[c],
		}
		st := d.Stored(d.mirror, c)
		if site.Serving && site.Fresh {
			worked[c] = time.Now()
		}
		site.Ready = site.Ready && (c == sites.Second || !d.needsSecondLedger())
		site.Unreadable = st.Err != nil
		site.UsedLately = d.usedLately(c, worked[c], st)
		f.States[c] = st.Switch
		f.Clusters[c] = site
	}
	return f
}

// usedLately reports whether cluster c has had clients recently. If the other cluster's ledger can't be read, a front passes clients to c
// only in that case. Otherwise the front may have missed a failover, and would send the clients back to old data (W24).
//
// The argument worked is the last time at which this front served c and could read c's ledger. st is the switch's state in that ledger.
func (d *driver) usedLately(c sites.Cluster, worked time.Time, st ledger.Switch) bool {
	recent := func(t time.Time) bool { return time.Since(t).Abs() < timing.RecentUseLimit }
	switch {
	case recent(worked):
		return true // This front has recently passed clients to the cluster, and could read its ledger then.
	case recent(d.lastServed(c)):
		return true // Some front has recently stored in the cluster's ledger that it passes clients to the cluster.
	}

	// Right after a switch, no front has recorded yet that it serves c. So a recent switch state that has the clients on c counts too. (c
	// is the destination in its own ledger.)
	return st.Side == epoch.SideDestination && recent(st.At)
}

// needsSecondLedger reports whether the front must wait until the ledger of the second cluster in the configuration has been read. That is
// so if the clients of a different wave or mirror have moved to that cluster, or are moving. This front must then refuse requests for their
// topics and groups, which only that ledger lists.
func (d *driver) needsSecondLedger() bool {
	return !d.second.View.Ready() && slices.ContainsFunc(d.Halves[sites.First].View.SwitchedMirrors(), func(name string) bool {
		return name != d.mirror && d.HasOwnState(name, sites.First) && waves.Leaving(d.EffectiveState(name))
	})
}

// followLedgers decides what the front must do: pass clients to one cluster, make their requests wait, or serve nobody. It decides again
// whenever the ledgers change, and applies each new decision.
func (d *driver) followLedgers(ctx context.Context) {
	var worked [2]time.Time
	var following sync.WaitGroup
	var last sites.Decision
	stop := context.CancelFunc(func() {})
	defer func() {
		stop()
		following.Wait()
		d.writes.close()
	}()

	// Each change of the front's behaviour is applied by its own goroutine. The previous goroutine is ended first, so that only one at a
	// time controls the front.
	for first, more := true, true; more; first = false {
		wait := d.changeWaiter(ctx, d.wakeUps[2])
		if c := d.decide(d.facts(&worked)); c != last || first {
			stop()
			following.Wait()
			during, cancel := context.WithCancel(ctx)
			last, stop = c, cancel
			following.Go(func() { d.apply(during, c) })
		}
		more = wait()
	}
}

// apply makes the front do what c says: pass clients to one cluster, make their requests wait, or serve nobody. It then prepares the ledger
// entry that acknowledges the switch's state. ctx is cancelled when a newer decision replaces c.
func (d *driver) apply(ctx context.Context, c sites.Decision) {
	keepsRestartFile := false
	if c.Shut == "" && !c.WithoutLedger {
		if st := d.Stored(d.mirror, c.By); st.Err != nil {
			d.o.Logger.Error("the switch's state can't be read, so the front stays shut: run the release that wrote it",
				"mirror", d.mirror, "err", st.Err)
		} else {
			d.o.Logger.Info("switch", "mirror", d.mirror, "state", st.State(), "attempt", st.Attempt, "clients_on", d.Name(c.At))
		}

		// A restart file lets a restarted instance pass clients to the source without reading the ledger. Outdated files must be removed
		// before the instance acknowledges the switch's new state. Otherwise a restart could send clients to the source although they have
		// moved.
		keepsRestartFile = d.removeOutdatedFiles(ctx, c)
		d.second.SetRules()
	}

	err := d.openOrShut(ctx, c)
	if ctx.Err() != nil {
		return // The decision was replaced and may not be in effect, so it must not be acknowledged.
	}

	if c.Step == epoch.SwitchArmed {
		d.clientStats = switchover.ClientStats{}
	}
	n := d.clientStats
	ack := ledger.SwitchAck{
		Seq:         c.Seq,
		Front:       d.front != nil,
		Connections: n.Connections,
		Moved:       n.Moved,
		Unread:      n.UnreadResponses,
		WaitMillis:  n.LongestWaitMillis,
	}
	if err != nil {
		ack.Error = err.Error()
	}
	d.applied.Store(&appliedDecision{c, ack, d.writes.update(c, d.o.WatchWrites), d.everOpened && d.at == c.At})
	d.wake()

	d.warnIfShut(ctx, d.mirror, c)
	for ; keepsRestartFile; keepsRestartFile = backoff.Sleep(ctx, timing.RestartFileRenewal) {
		d.renewIfNoSiblingMoved(ctx, d.mirror, c.Raise)
	}
}

// openOrShut opens or shuts the front as the decision requires. An error says why this instance can't take part in the switch.
func (d *driver) openOrShut(ctx context.Context, c sites.Decision) error {
	if !d.everOpened && !d.fenced {
		d.at = c.At
	}
	switch {
	case c.Shut != "":
		d.abandon(ctx) // The front must not pass clients to either cluster.
		return nil
	case c.Step >= epoch.SwitchFenced && c.Lost:
		d.abandon(ctx) // The cluster is lost, so the front can't wait for its responses.
		return nil
	case c.Step >= epoch.SwitchFenced:
		return d.fence(ctx, c)
	}

	armed := c.Step == epoch.SwitchArmed && !c.Lost
	if d.at != c.At && d.front != nil {
		// The clients have moved to the other cluster, and this front may have missed the state FENCED.
		d.abandon(ctx)
		d.awaitFailover(ctx, d.Halves[c.At])
	}

	// ReadAhead opens the connections that the switch will need, and finds the topics that are completely copied already. It runs before
	// new transactions have to wait and before ARMED is acknowledged, so that it delays no client. A shut front skips ReadAhead, because
	// its clients are waiting already. The variable to is nil if the cluster that the clients move to has no ledger.
	shut := d.fenced || (d.front != nil && !d.everOpened)
	if to := d.Halves[c.At.Other()]; armed && to != nil && !shut {
		to.Copier().ReadAhead(ctx, d.mirror)
	}

	if d.front == nil || ctx.Err() != nil {
		d.fenced = d.fenced && d.front != nil
		return nil
	}

	d.open.Store(true)
	d.front.Open(c.At.Side(), c.Raise)
	if armed {
		// Wait at most a second for the requests in flight that could still begin a transaction. A transaction that begins later is not
		// missed, because the switch detects it when the fronts make all requests wait (FENCED).
		holding, cancel := context.WithTimeout(ctx, time.Second)
		d.front.HoldTransactions(holding)
		cancel()
	}

	if d.fenced {
		d.clientStats = d.front.Clients()
	}
	d.at = c.At
	d.everOpened = true
	d.fenced = false
	if armed && c.At == sites.Second && d.second.State(d.mirror).Peer {
		return d.second.CheckSourceIsPeer(ctx, d.mirror) // checked on every instance, because each has its own configuration
	}
	return nil
}

// fence makes the clients' requests wait. It returns nil when no request that this instance has passed on can still change the cluster that
// the clients leave.
func (d *driver) fence(ctx context.Context, c sites.Decision) error {
	d.open.Store(false)
	d.fenced = true

	// A write that is still in flight could be appended after the switch has read the log ends, and would not be copied (W7).
	if d.front != nil {
		if err := d.front.Fence(ctx); err != nil {
			return err
		}
	}

	// The source's other mirrors and waves keep serving their clients. Their fronts must now refuse requests for the topics and groups that
	// this switch moves (W30).
	if len(d.routers[c.By].Siblings(d.mirror)) > 0 {
		seq := d.Stored(d.mirror, sites.First).LeaderSeq
		if c.By == sites.First {
			// The list of topics and groups to refuse is built from the other cluster's ledger. So wait until this instance has read the
			// state FENCED there too.
			d.second.View.UntilSwitch(ctx, func() bool { return d.Stored(d.mirror, sites.Second).Seq >= seq })
			d.second.SetRules()
		}
		if err := errors.Join(ctx.Err(), d.second.CloseSource(ctx, d.mirror, d.Stored(d.mirror, sites.Second))); err != nil {
			return err
		}
	}

	// The instance's other listeners may also have passed on writes to mirrored topics, so wait for those writes too.
	return d.Halves[c.By].Drain(ctx)
}

// abandon shuts a front whose cluster may never respond. It waits briefly for outstanding responses, and then closes the broker
// connections.
func (d *driver) abandon(ctx context.Context) {
	d.open.Store(false)
	if !d.everOpened {
		return // The front has never been open, so it has passed nothing on.
	}

	ctx, cancel := context.WithTimeout(ctx, switchover.LostSourceWait)
	defer cancel()
	d.fenced = true
	if d.front.Fence(ctx) != nil {
		d.front.Drop()
	}
}

// awaitFailover waits until this instance has read from the ledger that the mirror's partitions are ready for the moved clients. Otherwise
// the clients' first requests would have to be retried. The partitions' entries can arrive later than the switch's state, because the
// ledger topic has many partitions.
//
// The wait lasts at most a second. h may be nil.
func (d *driver) awaitFailover(ctx context.Context, h *switchover.ClusterPart) {
	if h == nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	h.View.Until(ctx, func() bool {
		// The error is ignored. If the source's log ends can't be read from the ledger, the wait at worst lasts until its timeout.
		sourceEnds, _ := completenote.SourceEndsNote.Shared(h.View, d.mirror)
		topics := maps.Keys(h.View.Topics())
		if sourceEnds != nil && sourceEnds.ReadBeforeFence && sourceEnds.Seq+2 >= h.State(d.mirror).Seq {
			// sourceEnds was written in the state FENCED. Only HELD and POINTED follow FENCED, so a sequence number within 2 shows that the
			// note belongs to this switch. The topics that are not in Busy were completely copied before clients had to wait, so there is
			// no need to wait for them.
			topics = slices.Values(sourceEnds.Busy)
		}

		return !slices.ContainsFunc(h.PartitionsOf(d.mirror, topics), func(p *ledger.Partition) bool {
			if sourceEnds == nil || !h.View.FailoverDue(p) {
				return !p.Stopped()
			}

			// The partition fails over only after the clients have moved. So wait only until the ledger shows that the copy has reached the
			// source's end.
			end, _ := sourceEnds.End(p.Topic, p.Partition)
			return p.Position() < end
		})
	})
}
