package enforcer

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

var _ zeroloss.TxnRecorder = (*Enforcer)(nil)

// Decides implements [zeroloss.TxnRecorder]. It reports whether fronts must record each commit in the zero-loss journal before they
// respond. A failover decides by these entries which transactions to keep.
func (k *Enforcer) Decides() (decides bool) {
	if !k.Active() {
		return false
	}
	loaded := k.journal.Read(func(s *zeroloss.State) { decides = k.frontState(s).HoldsTransactions() })
	if decides {
		return true
	}
	// An instance that has just started may not have read the zero_loss settings in force yet. It then goes by its configuration file, so
	// that it doesn't fail to record a transaction in the meantime.
	neitherRead := !loaded && k.ledgerSettings() == nil
	return neitherRead && k.config.Load().settings.Transactions
}

// recordTimeout limits one attempt to store a transaction's offsets or outcome on the destination. Between the attempts, the front checks
// whether the hold was lifted.
const recordTimeout = timing.AutoLiftAfter / 2

// Record implements [zeroloss.TxnRecorder].
func (k *Enforcer) Record(ctx context.Context, st zeroloss.TxnStep) bool {
	st.ID = validUTF8(st.ID)
	for since, named := time.Now(), false; ctx.Err() == nil; backoff.Sleep(ctx, pollInterval/10) {
		if k.checkLifted(ctx, since) {
			return true
		}
		named = named || k.resolveOffsetTopics(st.Offsets)
		if named {
			if has, err := k.tryRecord(ctx, &st); err == nil {
				return has
			}
		}
	}
	return false
}

// HasNewerIntent implements [zeroloss.TxnRecorder].
func (k *Enforcer) HasNewerIntent(st zeroloss.TxnStep) (newer bool) {
	st.ID = validUTF8(st.ID)
	k.journal.Read(func(s *zeroloss.State) { newer = s.HasNewerIntent(&st) })
	return newer
}

// Await implements [zeroloss.TxnRecorder]. It waits until the channel is closed, which signals that a write to the destination's ledger is
// done, or until the hold is lifted. It then returns true.
//
// Await returns false if ctx ends first. It also returns false if the write completes after a failover has begun, because the failover may
// have missed that write.
func (k *Enforcer) Await(ctx context.Context, stored <-chan struct{}) bool {
	for since := time.Now(); !k.checkLifted(ctx, since); {
		select {
		case <-stored:
			leaving, _ := k.clientsLeaving()
			return !leaving
		case <-ctx.Done():
			return false
		case <-time.After(pollInterval):
		}
	}
	return true
}

// checkLifted reports whether a request no longer has to wait for the destination. With go_on, checkLifted itself lifts the hold once the
// request has waited for too long.
func (k *Enforcer) checkLifted(ctx context.Context, waitsSince time.Time) bool {
	var goOnSet bool
	k.journal.Read(func(s *zeroloss.State) { goOnSet = k.frontState(s).MayLiftHold() })
	leaving, _ := k.clientsLeaving()
	// The setting go_on puts availability first: the front lifts the hold when a request has waited for too long. The front must not do so
	// once the clients are leaving the source. It would then acknowledge writes that the destination lacks.
	mayLift := goOnSet && !leaving
	if mayLift && time.Since(waitsSince) >= timing.AutoLiftAfter && k.Decides() {
		k.liftAutomatically(ctx, partkey.Of(journal.Topic, 0))
	}
	return !k.Decides()
}

// validUTF8 replaces invalid UTF-8 in a client's text, because encoding such text in JSON would change it. The result still compares equal
// after it was stored and read back.
func validUTF8(text string) string { return strings.ToValidUTF8(text, "\uFFFD") }

// resolveOffsetTopics fills in missing topic names from the topic ids. It also replaces invalid UTF-8 in the group ids and the metadata
// strings. It reports whether all offsets have a topic name afterwards.
func (k *Enforcer) resolveOffsetTopics(offsets []zeroloss.GroupOffset) bool {
	for i := range offsets {
		o := &offsets[i]
		o.Group = validUTF8(o.Group)
		o.Metadata = validUTF8(o.Metadata)
		if o.Topic == "" {
			o.Topic = k.nameOf(o.TopicID)
		}
	}
	return !slices.ContainsFunc(offsets, func(o zeroloss.GroupOffset) bool { return o.Topic == "" })
}

// tryRecord makes one attempt to write st, an event of a transaction, to the zero-loss journal on the destination. It reports whether the
// event has taken effect, since an outdated event is ignored.
func (k *Enforcer) tryRecord(ctx context.Context, st *zeroloss.TxnStep) (has bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	if err := k.journal.Await(ctx, func(s *zeroloss.State) bool { return s.Ready(st) }); err != nil {
		return false, err
	}
	k.journal.Prefetch() // so that a Fetch already waits at the broker when the entry arrives
	at, err := k.journal.Write(ctx, zeroloss.Entry{Step: new(*st)})
	if err == nil {
		err = k.journal.Await(ctx, func(s *zeroloss.State) bool {
			has = s.HasStep(st, at)
			return s.At >= at
		})
	}
	return has, err
}

// Seal makes the recorded outcomes of transactions final, so that all partitions of a failover agree on which transactions have committed.
// Later entries about transactions are ignored. seq is the sequence number of the switch that fails over.
func (k *Enforcer) Seal(ctx context.Context, seq int64) (err error) {
	for k.Active() {
		var sealed, decides bool
		loaded := k.journal.Read(func(s *zeroloss.State) {
			// If Unsealed has reached seq, this failover is over, and the clients have already returned.
			sealed = max(s.Sealed, s.Unsealed) >= seq
			decides = s.Settings.Transactions
		})
		if loaded && (sealed || !decides) {
			break // The journal has been sealed for this failover already, or zero_loss.transactions is off.
		}
		if !loaded && !k.Decides() {
			// The zero-loss journal has not been read, and neither the source's ledger nor the configuration file requires fronts to record
			// transactions. So the failover need not wait for the journal.
			break
		}

		limit, cancel := context.WithTimeout(ctx, requestTimeout)
		err = k.journal.Append(limit, zeroloss.Entry{Seal: &zeroloss.Seal{Seq: seq, Lift: k.storedLifts()}})
		cancel()
		if err != nil && !backoff.Sleep(ctx, pollInterval/4) {
			return err
		}
	}
	return nil
}

// FailoverOutcome implements [zeroloss.TxnRecorder].
func (k *Enforcer) FailoverOutcome(id string, who zeroloss.Identity, ownEpoch bool) (outcome zeroloss.FailoverOutcome) {
	if !k.Active() {
		return zeroloss.TxnNotRecorded
	}
	leftOut := map[partkey.Key][]int64{}
	k.o.Destination.Each(func(p *ledger.Partition) {
		if r := p.Record; r != nil && r.State == epoch.StateStopped && r.Left != nil {
			for _, t := range r.Left.Open {
				key := partkey.Of(p.Topic, p.Partition)
				if t.Producer == who.Producer && !hasEarlierEpoch(k.o.Destination.FailoverProducers(r), t, who.Epoch) {
					leftOut[key] = append(leftOut[key], t.First)
				}
			}
		}
	})
	if !k.journal.Read(func(s *zeroloss.State) { outcome = s.FailoverOutcome(validUTF8(id), who, ownEpoch, leftOut) }) && k.config.Load().settings.Transactions {
		return zeroloss.TxnJournalUnread
	}
	return outcome
}

// hasEarlierEpoch reports whether t is known to have a producer epoch below limit. t is a transaction that a failover has omitted from the
// copy. The epoch is looked up in the producers' last batches, which the failover has stored in the parameter state. That parameter may be
// nil.
func hasEarlierEpoch(state *producers.FailoverState, t epoch.Txn, limit int16) bool {
	if state == nil || state.Producers[t.Producer] == nil {
		return false
	}
	return slices.ContainsFunc(state.Producers[t.Producer].Batches, func(b producers.Batch) bool {
		return b.Offset >= t.First && b.Epoch < limit
	})
}
