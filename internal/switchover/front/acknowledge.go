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
	if d.front != nil && h == cmp.Or(d.halves[:]...) {
		// this is the ledger that a front obeys while the clients are on the first cluster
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
			// The front obeys no ledger, so it has nothing new to acknowledge.
		case e.By == c:
			ack = e.ack // The front obeys this ledger.
		case st.Settled() && e.Step == epoch.SwitchSettled && e.At == d.inUse():
			// The front obeys the other ledger. But no switch is under way, and the front passes clients to the cluster in use, so this
			// ledger's state is in effect too.
			ack = e.ack
			ack.Seq = st.Seq
		}

		// A front acknowledges FENCED only when the brokers have handled all writes that it has passed on. Holdup names a client whose
		// writes delay that acknowledgement, so that the operator learns which client a switch waits for, or would wait for. An existing
		// Error in ack says why the instance can't take part, and must not be overwritten.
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

		// No switch waits for an acknowledgement of HELD, so none is written. The acknowledgement is compared with the ledger's, so that it
		// is written again if a delayed write has replaced it.
		if st.Step != epoch.SwitchHeld && (members != nil || h.View.SwitchAcks(d.mirror)[d.ID] != toStore) {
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

// register announces a front in the ledger before the front opens. A switch that has missed the registration must have been stored before
// it. So when this instance has read its registration back, it has also read that switch (W6).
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

// awaitWaveState waits until a new wave has a switch state of its own in the ledger. The wave begins with the state of its mirror, because
// it takes over some of the mirror's clients.
func (d *driver) awaitWaveState(ctx context.Context, h *routing.Service) {
	sel := h.Selection(d.mirror)
	// The wave's note and this instance's acknowledgement are in the same ledger partition. So once the instance has read its
	// acknowledgement back, it has also read the wave's note, if one exists.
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

// registerWithSiblings registers this instance for the switches of the source's other mirrors and waves, so that the front has their states
// before it opens. A switch that doesn't wait for this instance was stored before the registration, and is read together with it (W6).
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
