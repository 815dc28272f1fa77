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

// acknowledge registers the front in a half's ledger, and tells there what it has put into effect.
func (d *driver) acknowledge(ctx context.Context, h *routing.Service) {
	c := h.Cluster
	d.register(ctx, h)
	d.awaitBirth(ctx, h)
	if d.front != nil && h == cmp.Or(d.halves[:]...) { // a front on the first cluster obeys this ledger
		d.meetSiblings(ctx, h)
	}
	d.listed[c].Store(ctx.Err() == nil)
	d.vouchers.Delete(d.mirror)
	d.wake()

	ack := ledger.SwitchAck{Front: d.front != nil}
	var call rollCall
	for more := ctx.Err() == nil; more; {
		wait := d.await(ctx, d.news[c])
		e := d.effect.Load()
		st := d.Stored(d.mirror, c)
		switch {
		case d.refuses(st):
			ack = ledger.SwitchAck{
				Seq:   st.Seq,
				Front: true,
				Error: "it serves both clusters: give the command to such an instance, once all are",
			}
		case e.Shut != "" || e.Vouched:
			// The front obeys no ledger, so it has nothing new to acknowledge.
		case e.By == c:
			ack = e.ack // The front obeys this ledger.
		case st.Settled() && e.Step == epoch.SwitchSettled && e.At == d.inUse():
			// The front obeys the other ledger. No attempt is under way, and the front shows the cluster in use, so this ledger's
			// state is in effect too.
			ack = e.ack
			ack.Seq = st.Seq
		}

		// A fence is the state FENCED, which a front acknowledges only when the brokers have handled all writes that it has passed on.
		// Holdup names a client whose writes delay that, so that the operator learns whom a switch waits for, or would wait for. Seq
		// numbers the switch's states, so a lower one in ack means that the fence is not complete yet. Settled means that no switch is
		// under way. An Error that ack has already says why the instance can't take part, and must not be overwritten.
		told := ack
		fencing := st.Step == epoch.SwitchFenced && ack.Seq < st.Seq
		takesPart := d.front != nil && ack.Error == ""
		if takesPart && (fencing || st.Settled()) {
			told.Error = d.front.Holdup()
		}

		var with []*ledger.Note
		if e.touched != nil && e.By == c {
			with = append(with, e.touched.Note(d.mirror, d.ID))
		}
		heard, answered := d.answer(call, c, ack.Seq)
		if heard != nil {
			with = append(with, heard)
		}

		// No attempt waits for an acknowledgement of HELD. Comparing with the ledger also mends a note that a late write has replaced.
		if st.Step != epoch.SwitchHeld && (heard != nil || h.View.SwitchAcks(d.mirror)[d.ID] != told) {
			if store(ctx, h, d.mirror, told, with...) == nil {
				call = answered
			} else {
				backoff.Sleep(ctx, switchover.RetryPause)
			}
		}
		more = wait()
	}
}

func store(ctx context.Context, h *routing.Service, mirror string, ack ledger.SwitchAck, with ...*ledger.Note) error {
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	return h.Writer.PutSwitchAck(ctx, mirror, h.ID, ack, with...)
}

// register announces a front before it opens. An attempt that missed the note was stored before it, so this instance
// has seen that attempt when it has read the note back (W6).
func (d *driver) register(ctx context.Context, h *routing.Service) {
	h.View.Until(ctx, func() bool { return h.View.Instance(d.ID) != nil }) // `lockstep forget` finds only instances that have an entry
	for d.front != nil {
		err := store(ctx, h, d.mirror, ledger.SwitchAck{Front: true})
		if err == nil || !backoff.Sleep(ctx, switchover.RetryPause) {
			return
		}
		h.Logger.Warn("the front stays shut until it is registered in the ledger", "mirror", d.mirror, "err", err)
	}
}

// awaitBirth gives a new wave the state of its mirror, whose clients it takes over.
func (d *driver) awaitBirth(ctx context.Context, h *routing.Service) {
	sel := h.Selection(d.mirror)
	// The wave's note shares a ledger partition with the acknowledgement, so a view that has that one would have it too.
	for met := d.front != nil; h.IsWave(d.mirror) && ctx.Err() == nil; backoff.Sleep(ctx, switchover.RetryPause/10) {
		met = met || store(ctx, h, d.mirror, ledger.SwitchAck{}) == nil
		if !met {
			continue
		}
		if wavenote.WaveNote.Find(h.View, d.mirror) != nil {
			return
		}
		try, cancel := context.WithTimeout(ctx, switchover.ArmLimit)
		err := d.cutOut(try, h, d.mirror, sel.Mirror())
		cancel()
		if err != nil && ctx.Err() == nil && !errors.Is(err, ledger.ErrOvertaken) {
			h.Logger.Warn("a wave is not cut out of its mirror yet", "wave", d.mirror, "err", err)
			backoff.Sleep(ctx, switchover.RetryPause)
		}
	}
}

// meetSiblings returns when a front that is about to open knows the states of its siblings. An attempt that does not wait for
// this instance was stored before the note that it reads back here (W6).
func (d *driver) meetSiblings(ctx context.Context, h *routing.Service) {
	for _, name := range h.Siblings(d.mirror) {
		for _, met := h.View.SwitchAcks(name)[d.ID]; !met && ctx.Err() == nil; {
			met = store(ctx, h, name, ledger.SwitchAck{Front: h.Front(name) != nil}) == nil
			if !met {
				backoff.Sleep(ctx, switchover.RetryPause)
			}
		}
	}
}
