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
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// driver steers the front of a mirror or a wave, which has a switch of its own in each ledger.
type driver struct {
	*Service
	mirror string
	front  switchover.Front // nil if this instance has none
	wave   bool
	end    func() // nil until it runs; only Run uses it

	effect atomic.Pointer[effect]
	open   atomic.Bool
	listed [2]atomic.Bool   // the front is registered in the cluster's ledger
	news   [3]chan struct{} // for each cluster's acknowledge, and for steer

	// Only the one goroutine that runs enter uses these.
	at            sites.Cluster
	shown, fenced bool
	figures       switchover.Clients
	watch         watch
}

// effect is a course that the front follows, with its acknowledgement.
type effect struct {
	sites.Course
	ack     ledger.SwitchAck
	touched *ledger.Touched // nil unless a watch has ended at this fence
	shown   bool            // the front has been open, last to At
}

func (e *effect) shows(c sites.Cluster) bool { return e.shown && e.Shut == "" && e.At == c }

func newDriver(s *Service, mirror string, front switchover.Front, wave bool) *driver {
	d := &driver{Service: s, mirror: mirror, front: front, wave: wave}
	d.effect.Store(&effect{Course: sites.Course{Shut: sites.Unread}})
	for i := range d.news {
		d.news[i] = make(chan struct{}, 1)
	}
	return d
}

func (d *driver) wake() {
	for _, c := range d.news {
		turn.Wake(c)
	}
}

func (d *driver) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	all, cancel := context.WithTimeout(ctx, unreadWait)
	defer cancel()
	for h := range d.Ledgers {
		wg.Go(func() {
			if h.Await(ctx) {
				d.wake()
				d.attend(ctx, d, d.halves[h.Cluster])
			}
		})
	}
	for h := range d.Ledgers { // the ledger that is read first may lack a decision that the other holds
		_ = h.View.WaitReady(all)
	}
	d.steer(ctx)
}

// facts reads the ledgers. worked is when the front last showed each cluster and could read its ledger.
func (d *driver) facts(worked *[2]time.Time) sites.Facts {
	f := sites.Facts{Voucher: d.voucher(d.mirror)}
	for h := range d.Ledgers {
		c := h.Cluster
		// Each of these is asked before the state is read, which is then at least as new.
		site := sites.Site{
			Listed: d.listed[c].Load(),
			Ready:  h.View.Ready(),
			Fresh:  h.View.Fresh(),
			Shown:  d.effect.Load().shows(c),
			Near:   d.Site == d.Names[c],
		}
		st := d.Stored(d.mirror, c)
		if site.Shown && site.Fresh {
			worked[c] = time.Now()
		}
		site.Ready = site.Ready && (c == sites.Second || !d.blind())
		site.Unreadable = st.Err != nil
		site.UsedLately = d.usedLately(c, worked[c], st)
		f.States[c] = st.Switch
		f.Sites[c] = site
	}
	return f
}

// usedLately reports whether a cluster has had clients without a long break. If not, a front that can't read the other cluster's ledger
// stays shut, because it may have missed a failover and would draw the clients back to old data (W24). st is the switch's state in the
// cluster's own ledger.
func (d *driver) usedLately(c sites.Cluster, worked time.Time, st ledger.Switch) bool {
	recent := func(t time.Time) bool { return time.Since(t).Abs() < timing.InUseFor }
	switch {
	case recent(worked):
		return true // This front has lately passed clients to the cluster, and could read its ledger then.
	case recent(d.served(c)):
		return true // Some front has lately written to the cluster's ledger that it passes clients there.
	}

	// A switch may have just brought the clients, before any front could write that. A ledger calls its own cluster the destination.
	return st.Side == epoch.SideDestination && recent(st.At)
}

// blind reports whether something has left the first cluster, and only the second one's ledger could say what to close for that.
func (d *driver) blind() bool {
	return !d.second.View.Ready() && slices.ContainsFunc(d.Halves[sites.First].View.SwitchedMirrors(), func(name string) bool {
		return name != d.mirror && d.Born(name, sites.First) && waves.Leaving(d.Where(name))
	})
}

// steer makes the front follow the ledgers.
func (d *driver) steer(ctx context.Context) {
	var worked [2]time.Time
	var following sync.WaitGroup
	var last sites.Course
	stop := context.CancelFunc(func() {})
	defer func() {
		stop()
		following.Wait()
		d.watch.close()
	}()

	// Each new course first ends the one before it, so that only one goroutine at a time opens or shuts the front.
	for first, more := true, true; more; first = false {
		wait := d.await(ctx, d.news[2])
		if c := d.decide(d.facts(&worked)); c != last || first {
			stop()
			following.Wait()
			during, cancel := context.WithCancel(ctx)
			last, stop = c, cancel
			following.Go(func() { d.follow(during, c) })
		}
		more = wait()
	}
}

// follow puts a course into effect. ctx ends with that course.
func (d *driver) follow(ctx context.Context, c sites.Course) {
	provable := false
	if c.Shut == "" && !c.Vouched {
		if st := d.Stored(d.mirror, c.By); st.Err != nil {
			d.o.Logger.Error("the switch's state can't be read, so the front stays shut: run the release that wrote it",
				"mirror", d.mirror, "err", st.Err)
		} else {
			d.o.Logger.Info("switch", "mirror", d.mirror, "state", st.State(), "attempt", st.Attempt, "clients_on", d.Name(c.At))
		}

		// This must precede the acknowledgement. Otherwise an old file could open the front to the source after a restart, although
		// the clients have moved.
		provable = d.voidProofs(ctx, c)
		d.second.SetRules()
	}

	err := d.enter(ctx, c)
	if ctx.Err() != nil {
		return // The course has ended and may not be in effect, so it must not be acknowledged.
	}

	if c.Step == epoch.SwitchArmed {
		d.figures = switchover.Clients{}
	}
	n := d.figures
	ack := ledger.SwitchAck{
		Seq:         c.Seq,
		Front:       d.front != nil,
		Connections: n.Connections,
		Moved:       n.Moved,
		Unread:      n.Unread,
		WaitMillis:  n.LongestWaitMillis,
	}
	if err != nil {
		ack.Error = err.Error()
	}
	d.effect.Store(&effect{c, ack, d.watch.follow(c, d.o.WatchWrites), d.shown && d.at == c.At})
	d.wake()

	d.warnIfShut(ctx, d.mirror, c)
	for ; provable; provable = backoff.Sleep(ctx, timing.ProofRenewal) {
		d.prove(ctx, d.mirror, c.Raise)
	}
}

// enter opens or shuts the front. Its error says why this instance can't take part.
func (d *driver) enter(ctx context.Context, c sites.Course) error {
	if !d.shown && !d.fenced {
		d.at = c.At
	}
	switch {
	case c.Shut != "":
		d.abandon(ctx) // The front may show neither cluster.
		return nil
	case c.Step >= epoch.SwitchFenced && c.Lost:
		d.abandon(ctx) // The cluster is lost, so a fence can't wait for its responses.
		return nil
	case c.Step >= epoch.SwitchFenced:
		return d.fence(ctx, c)
	}

	armed := c.Step == epoch.SwitchArmed && !c.Lost
	if d.at != c.At && d.front != nil {
		// The clients have moved to the other cluster, and this front may have missed the fence.
		d.abandon(ctx)
		d.awaitStopped(ctx, d.Halves[c.At])
	}

	// ReadAhead opens the connections that the switch will need, and finds the topics that are completely copied already. That comes before
	// transactions are held back and ARMED is acknowledged, so that no client waits for it. A front that is shut skips it, because its
	// clients are waiting already. to serves the cluster that clients go to, and is nil if that has no ledger.
	shut := d.fenced || (d.front != nil && !d.shown)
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
		// A transaction that begins later than that is found behind the fence.
		holding, cancel := context.WithTimeout(ctx, time.Second)
		d.front.HoldTransactions(holding)
		cancel()
	}

	if d.fenced {
		d.figures = d.front.Clients()
	}
	d.at = c.At
	d.shown = true
	d.fenced = false
	if armed && c.At == sites.Second && d.second.State(d.mirror).Peer {
		return d.second.LeadsToPeer(ctx, d.mirror) // each instance has a configuration of its own
	}
	return nil
}

// fence returns nil when nothing that this instance has passed on can change the cluster that clients leave.
func (d *driver) fence(ctx context.Context, c sites.Course) error {
	d.open.Store(false)
	d.fenced = true

	// A write that is still on its way could land after the attempt has read the log ends, and would stay behind (W7).
	if d.front != nil {
		if err := d.front.Fence(ctx); err != nil {
			return err
		}
	}

	// The fronts of the source's other mirrors and waves stay open, so they must refuse the topics and groups that move (W30).
	if len(d.halves[c.By].Siblings(d.mirror)) > 0 {
		seq := d.Stored(d.mirror, sites.First).LeaderSeq
		if c.By == sites.First { // the rules follow from the second ledger
			d.second.View.UntilSwitch(ctx, func() bool { return d.Stored(d.mirror, sites.Second).Seq >= seq })
			d.second.SetRules()
		}
		if err := errors.Join(ctx.Err(), d.second.CloseSource(ctx, d.mirror, d.Stored(d.mirror, sites.Second))); err != nil {
			return err
		}
	}

	// The instance's other listeners may have passed writes to mirror topics on too.
	return d.Halves[c.By].Drain(ctx)
}

// abandon shuts a front whose cluster may never answer.
func (d *driver) abandon(ctx context.Context) {
	d.open.Store(false)
	if !d.shown {
		return // The front has never been open, so it has passed nothing on.
	}

	ctx, cancel := context.WithTimeout(ctx, switchover.LostAnswers)
	defer cancel()
	d.fenced = true
	if d.front.Fence(ctx) != nil {
		d.front.Drop()
	}
}

// awaitStopped gives a half, which may be nil, a moment to read the partitions' records and checkpoints. They lie in other ledger partitions
// than the decision, and clients that came earlier would have to retry.
func (d *driver) awaitStopped(ctx context.Context, h *switchover.Half) {
	if h == nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	h.View.Until(ctx, func() bool {
		drained, _ := completenote.DrainedNote.Shared(h.View, d.mirror) // without it, the moment passes
		topics := maps.Keys(h.View.Topics())
		if drained != nil && drained.Surveyed && drained.Seq+2 >= h.State(d.mirror).Seq {
			// The ledger entry drained has the source's log ends from the state FENCED. Seq numbers the states, and only HELD and POINTED
			// follow FENCED, so the entry is from this switch. Surveyed says that the ends were also read before clients had to wait. The
			// topics that are not in Busy were completely copied by then, and need no wait.
			topics = slices.Values(drained.Busy)
		}

		return !slices.ContainsFunc(h.PartitionsOf(d.mirror, topics), func(p *ledger.Partition) bool {
			if drained == nil || !h.View.FailoverDue(p) {
				return !p.Stopped()
			}

			// The partition stops after the decision, so only its last checkpoint is awaited.
			end, _ := drained.End(p.Topic, p.Partition)
			return p.Position() < end
		})
	})
}
