package front

import (
	"cmp"
	"context"
	"errors"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// acknowledge registers the front in one cluster's ledger. Until ctx ends, it then writes to that ledger which state of the switch the
// front has put into effect.
func (d *driver) acknowledge(ctx context.Context, h *routing.Service) {
	c := h.Cluster
	d.register(ctx, h)
	d.awaitWaveState(ctx, h)
	if d.front != nil && h == cmp.Or(d.routers[:]...) {
		// The front must also learn of the switches of the source's other mirrors and waves. Register for them in h's ledger, which
		// controls the front while the clients are on their original cluster.
		d.registerWithSiblings(ctx, h)
	}
	d.registered[c].Store(ctx.Err() == nil)
	d.sourceOverrides.Delete(d.mirror)
	d.wake()

	ack := ledger.SwitchAck{Front: d.front != nil}
	var lastReport lastMemberReport
	for more := ctx.Err() == nil; more; {
		wait := d.changeWaiter(ctx, d.wakeUps[c])
		e := d.applied.Load()
		st := d.Stored(d.mirror, c)
		switch {
		case d.refuses(st):
			ack = ledger.SwitchAck{
				Seq:   st.Seq,
				Front: true,
				Error: "it serves both clusters: give the command to such an instance, once all are",
			}
		case e.Shut != "" || e.WithoutLedger:
			// The front is not acting on a switch state from either ledger, so it has nothing new to acknowledge.
		case e.By == c:
			ack = e.ack // The front is acting on the switch state in this ledger.
		case st.Settled() && e.Step == epoch.SwitchSettled && e.At == d.inUse():
			// The front is acting on the switch state in the other ledger. But no switch is under way, and the front passes clients to the
			// cluster in use. This ledger's state requires nothing more of the front, so it can be acknowledged too.
			ack = e.ack
			ack.Seq = st.Seq
		}

		// A front acknowledges FENCED only when the brokers have handled all writes that it has passed on. To show the operator which
		// client delays that, put the client's name into the Error field. Do so also between switches, for a client that would delay the
		// next switch. But keep an existing Error, which says why the instance can't take part.
		toStore := ack
		fencing := st.Step == epoch.SwitchFenced && ack.Seq < st.Seq
		takesPart := d.front != nil && ack.Error == ""
		if takesPart && (fencing || st.Settled()) {
			toStore.Error = d.front.Holdup()
		}

		var with []*ledger.Note
		if e.touched != nil && e.By == c {
			with = append(with, e.touched.Note(d.mirror, d.ID))
		}
		members, nextReport := d.memberReport(lastReport, c, ack.Seq)
		if members != nil {
			with = append(with, members)
		}

		switch {
		case st.Step == epoch.SwitchHeld:
			// No switch waits for an acknowledgement of HELD.
		case !d.o.Promise.MayServe():
			// The instance may have been forgotten. An acknowledgement without the instance's entry would block every planned switch.
		case members != nil || h.View.SwitchAcks(d.mirror)[d.ID] != toStore:
			// Comparing with the ledger also repairs an entry that a delayed write has replaced.
			if storeAck(ctx, h, d.mirror, toStore, with...) == nil {
				lastReport = nextReport
			} else {
				backoff.Sleep(ctx, switchover.RetryPause)
			}
		}
		more = wait()
	}
}

func storeAck(ctx context.Context, h *routing.Service, mirror string, ack ledger.SwitchAck, with ...*ledger.Note) error {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	return h.Writer.PutSwitchAck(ctx, mirror, h.ID, ack, with...)
}

// register stores in the ledger that this instance has a front, before the front serves clients. As a result, the front can't miss a switch
// (W6). A switch that begins after the registration waits for this front. A switch that began earlier precedes the registration in the
// ledger, so the instance has read that switch when register returns.
func (d *driver) register(ctx context.Context, h *routing.Service) {
	h.View.Until(ctx, func() bool { return h.View.Instance(d.ID) != nil }) // `lockstep forget` finds only instances that have an entry
	for d.front != nil {
		err := storeAck(ctx, h, d.mirror, ledger.SwitchAck{Front: true})
		if err == nil || !backoff.Sleep(ctx, switchover.RetryPause) {
			return
		}
		h.Logger.Warn("the front stays shut until it is registered in the ledger", "mirror", d.mirror, "err", err)
	}
}

// awaitWaveState gives a new wave a switch state of its own in the ledger, and retries until that state exists. The wave begins with the
// state of its mirror, because it takes over some of the mirror's clients.
func (d *driver) awaitWaveState(ctx context.Context, h *routing.Service) {
	sel := h.Selection(d.mirror)
	// The loop first makes sure that this instance has written its own entry for the wave's switch (storeAck), and has read it back. The
	// entry that records the wave is in the same ledger partition. So the instance has then also read the wave's entry, if one exists.
	for registered := d.front != nil; h.IsWave(d.mirror) && ctx.Err() == nil; backoff.Sleep(ctx, switchover.RetryPause/10) {
		registered = registered || storeAck(ctx, h, d.mirror, ledger.SwitchAck{}) == nil
		if !registered {
			continue
		}
		if wavenote.WaveNote.Find(h.View, d.mirror) != nil {
			return
		}
		try, cancel := context.WithTimeout(ctx, switchover.ArmTimeout)
		err := d.splitOffWave(try, h, d.mirror, sel.Mirror())
		cancel()
		if err != nil && ctx.Err() == nil && !errors.Is(err, ledger.ErrOvertaken) {
			h.Logger.Warn("a wave is not cut out of its mirror yet", "wave", d.mirror, "err", err)
			backoff.Sleep(ctx, switchover.RetryPause)
		}
	}
}

// registerWithSiblings registers this instance in the ledger for the switches of the source's other mirrors and waves. It runs before the
// front serves clients, so that the front can't miss such a switch (W6). A switch that begins after the registration waits for this
// instance. A switch that began earlier precedes the registration in the ledger, so the instance has read that switch by then.
func (d *driver) registerWithSiblings(ctx context.Context, h *routing.Service) {
	for _, name := range h.Siblings(d.mirror) {
		for _, registered := h.View.SwitchAcks(name)[d.ID]; !registered && ctx.Err() == nil; {
			registered = storeAck(ctx, h, name, ledger.SwitchAck{Front: h.Front(name) != nil}) == nil
			if !registered {
				backoff.Sleep(ctx, switchover.RetryPause)
			}
		}
	}
}
