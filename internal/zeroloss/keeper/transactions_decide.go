package keeper

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
)

var _ zeroloss.Decider = (*Keeper)(nil)

// Decides implements [zeroloss.Decider]. It reports whether fronts must record each commit in the journal before they respond. The journal
// is a topic on the destination, and tells a failover which transactions to keep.
func (k *Keeper) Decides() (decides bool) {
	if !k.Active() {
		return false
	}
	loaded := k.journal.Read(func(s *zeroloss.State) { decides = k.front(s).HoldsTransactions() })
	if decides {
		return true
	}
	// The promise is the copy of the zero_loss settings in the source's ledger. Without it and the journal, the configuration file decides,
	// so that an instance that has just started lets no commit pass unrecorded.
	neitherRead := !loaded && k.promise() == nil
	return neitherRead && k.file.Load().terms.Transactions
}

// recordLimit bounds one try, so that a lift is noticed.
const recordLimit = timing.StalledAfter / 2

// Record implements [zeroloss.Decider].
func (k *Keeper) Record(ctx context.Context, st zeroloss.Step) bool {
	st.ID = valid(st.ID)
	for since, named := time.Now(), false; ctx.Err() == nil; backoff.Sleep(ctx, pace/10) {
		if k.lifted(ctx, since) {
			return true
		}
		named = named || k.name(st.Offsets)
		if named {
			if has, err := k.record(ctx, &st); err == nil {
				return has
			}
		}
	}
	return false
}

// WentOn implements [zeroloss.Decider].
func (k *Keeper) WentOn(st zeroloss.Step) (wentOn bool) {
	st.ID = valid(st.ID)
	k.journal.Read(func(s *zeroloss.State) { wentOn = s.WentOn(&st) })
	return wentOn
}

// Await implements [zeroloss.Decider]. A failover that has begun may have read the ledger already.
func (k *Keeper) Await(ctx context.Context, stored <-chan struct{}) bool {
	for since := time.Now(); !k.lifted(ctx, since); {
		select {
		case <-stored:
			leaving, _ := k.leaving()
			return !leaving
		case <-ctx.Done():
			return false
		case <-time.After(pace):
		}
	}
	return true
}

// lifted reports whether a request need wait no longer for the destination. With go_on, it lifts the hold when that is due.
func (k *Keeper) lifted(ctx context.Context, waitsSince time.Time) bool {
	var goOn bool
	k.journal.Read(func(s *zeroloss.State) { goOn = k.front(s).GoesOn() })
	leaving, _ := k.leaving()
	// The setting go_on puts availability first: the front lifts the hold when a request has waited for too long. It must not do so once
	// the clients are leaving the source, because the destination would lack what it then acknowledges.
	mayLift := goOn && !leaving
	if mayLift && time.Since(waitsSince) >= timing.StalledAfter && k.Decides() {
		k.goOn(ctx, partkey.Of(journal.Topic, 0))
	}
	return !k.Decides()
}

// valid returns a client's text as the journal's JSON gives it back.
func valid(text string) string { return strings.ToValidUTF8(text, "\uFFFD") }

// name reports whether all offsets have their topic's name.
func (k *Keeper) name(offsets []zeroloss.Offset) bool {
	for i := range offsets {
		o := &offsets[i]
		o.Group = valid(o.Group)
		o.Metadata = valid(o.Metadata)
		if o.Topic == "" {
			o.Topic = k.nameOf(o.TopicID)
		}
	}
	return !slices.ContainsFunc(offsets, func(o zeroloss.Offset) bool { return o.Topic == "" })
}

// record tries once.
func (k *Keeper) record(ctx context.Context, st *zeroloss.Step) (has bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, recordLimit)
	defer cancel()
	if err := k.journal.Await(ctx, func(s *zeroloss.State) bool { return s.Ready(st) }); err != nil {
		return false, err
	}
	k.journal.Hurry()
	at, err := k.journal.Write(ctx, zeroloss.Entry{Step: new(*st)})
	if err == nil {
		err = k.journal.Await(ctx, func(s *zeroloss.State) bool {
			has = s.Has(st, at)
			return s.At >= at
		})
	}
	return has, err
}

// Seal makes the journal ignore later entries about transactions, so that all partitions of a failover keep the same transactions. seq is
// the sequence number of the switch's state in that failover.
func (k *Keeper) Seal(ctx context.Context, seq int64) (err error) {
	for k.Active() {
		var sealed, decides bool
		loaded := k.journal.Read(func(s *zeroloss.State) {
			sealed = max(s.Sealed, s.Opened) >= seq // Opened is the state in which a seal was last ended.
			decides = s.Terms.Transactions
		})
		if loaded && (sealed || !decides) {
			break // The journal has been sealed for this failover already, or zero_loss.transactions is off.
		}
		if !loaded && !k.Decides() {
			break // The journal is unread, but nothing else says that transactions are protected. The failover need not wait for it.
		}

		limit, cancel := context.WithTimeout(ctx, requestLimit)
		err = k.journal.Append(limit, zeroloss.Entry{Seal: &zeroloss.Seal{Seq: seq, Lift: k.lift()}})
		cancel()
		if err != nil && !backoff.Sleep(ctx, pace/4) {
			return err
		}
	}
	return nil
}

// Fate implements [zeroloss.Decider].
func (k *Keeper) Fate(id string, who zeroloss.Identity, ownEpoch bool) (fate zeroloss.Fate) {
	if !k.Active() {
		return zeroloss.FateUntold
	}
	leftOut := map[partkey.Key][]int64{}
	k.o.Destination.Each(func(p *ledger.Partition) {
		if r := p.Record; r != nil && r.State == epoch.StateStopped && r.Left != nil {
			for _, t := range r.Left.Open {
				key := partkey.Of(p.Topic, p.Partition)
				if t.Producer == who.Producer && !earlierEpoch(k.o.Destination.FailoverProducers(r), t, who.Epoch) {
					leftOut[key] = append(leftOut[key], t.First)
				}
			}
		}
	})
	if !k.journal.Read(func(s *zeroloss.State) { fate = s.Fate(valid(id), who, ownEpoch, leftOut) }) && k.file.Load().terms.Transactions {
		return zeroloss.FateUnread
	}
	return fate
}

// earlierEpoch reports whether a transaction that was left out is known to have a lower epoch. stop may be nil.
func earlierEpoch(stop *producers.Stop, t epoch.Txn, than int16) bool {
	if stop == nil || stop.Producers[t.Producer] == nil {
		return false
	}
	return slices.ContainsFunc(stop.Producers[t.Producer].Batches, func(b producers.Batch) bool {
		return b.Offset >= t.First && b.Epoch < than
	})
}
