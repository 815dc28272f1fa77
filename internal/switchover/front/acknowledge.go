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
		// While the clients are on the first cluster, the front obeys h's ledger.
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
			// The front obeys the other ledger. But no switch is under way, and the front passes clients to the cluster in use. So the
			// state in this ledger is in effect too, and can be acknowledged.
			ack = e.ack
			ack.Seq = st.Seq
		}

		// A front acknowledges FENCED only when the brokers have handled all writes that it has passed on. Holdup names a client whose
		// writes delay that acknowledgement, or would delay it, so that the operator can be shown that client. An existing Error in ack
		// says why the instance can't take part, and must not be overwritten.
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

		// No switch waits for an acknowledgement of HELD, so none is written. Any other acknowledgement is written whenever it differs from
		// the one in the ledger. That also repairs an entry that a delayed write has replaced.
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

// register stores in the ledger that this instance has a front, before the front opens. A switch waits for every registered front, unless
// the switch was stored before the registration. In that case, this instance has read the switch by the time it has read its own
// registration back (W6).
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
	// The ledger entry that records the wave is in the same ledger partition as this instance's acknowledgement. So once the instance has
	// read its acknowledgement back, it has also read the wave's entry, if one exists.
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

// registerWithSiblings registers this instance for the switches of the source's other mirrors and waves, so that the front has read their
// states before it opens. Such a switch waits for this instance, unless the switch was stored before the registration. In that case, the
// instance reads the switch when it reads its registration back (W6).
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
