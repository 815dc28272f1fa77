package attempt

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// txnHandover is the result of moving the transactional ids to the other cluster during a switch. It holds the aborted transactions and the
// warnings for the report, and identifies the ledger entries to delete after the switch.
type txnHandover struct {
	aborted     []string // the transactions that were still open, and are reported as aborted
	warnings    []string
	oldSnapshot *txnnote.Snapshot // oldSnapshot is the ledger entry about the transactional ids on the cluster that the clients leave.
	store       txnnote.Store     // store reads and writes the ledger entries about transactional ids, including oldSnapshot.
	// adopted lists the transactional ids whose producers came to their present cluster in an earlier switch, and were given a new producer
	// id there. The ledger notes with these producer ids are deleted after this switch.
	adopted []string
}

// handOverTxns stores in the ledger what the fronts need to let transactional producers continue after the switch (W5). It fails if a
// transaction is open and the operator has not allowed it to be aborted. The last parameter reads the log end offsets of the cluster that
// the clients leave, and may be nil if that cluster is lost.
func (a *attempt) handOverTxns(ctx context.Context, final *endsReader) (h txnHandover, err error) {
	var there kadm.DescribedTransactions
	sourceLists := false
	if !a.req.Lost {
		if _, err := final.get(ctx); err != nil { // get waits until the transaction markers are written
			return h, err
		}
		there, sourceLists, err = describeTransactions(ctx, a.from.client)
		if err == nil {
			h.aborted, err = a.openTransactions(ctx, there, true, final)
		}
		if err != nil {
			return h, fmt.Errorf("it is not known which transactions are open: %w", err)
		}
		if len(h.aborted) > 0 && !a.req.AbortTransactions {
			return h, fmt.Errorf("%s began just before the clients were held back: try again, or abort it with --abort-transactions",
				switchover.FirstFew(h.aborted))
		}
	}
	// If the source is lost, the clients must move even if the destination is slow to describe its transactions, or fails to. So that
	// request gets a time limit, and its error doesn't stop the switch.
	queryCtx := ctx
	if a.req.Lost {
		var cancel context.CancelFunc
		queryCtx, cancel = context.WithTimeout(ctx, switchover.RequestTimeout)
		defer cancel()
	}
	here, targetLists, err := describeTransactions(queryCtx, a.to.client)
	if err != nil && !a.req.Lost {
		return h, fmt.Errorf("the cluster that clients go to did not describe its transactional ids: %w", err)
	}
	snapshot := &txnnote.Snapshot{Attempt: a.st.Attempt, At: time.Now().UTC()}
	if targetLists {
		snapshot.IDs = a.txnIDEntries(ctx, &h, final, here, there, !sourceLists)
		snapshot.RemoteUnknown = !sourceLists
	} else if err != nil { // a cluster that has just started may still be loading its transactional ids
		snapshot.RemoteUnknown = true
		snapshot.IDs = a.txnIDEntries(ctx, &h, final, nil, nil, true)
		snapshot.SetLocalUnknown()
	}
	dropped, err := a.s.TxnNotes(a.m.Mirror).PutSnapshot(ctx, a.to.side, snapshot)
	if dropped > 0 {
		h.warnings = append(h.warnings,
			"the ledger has no room for the "+plural.Of(dropped, "transactional id")+
				" that were used least recently; their producers get an error")
	}
	if err != nil {
		return h, fmt.Errorf("store the transactional ids in the ledger: %w", err)
	}
	return h, nil
}

func txnHolder(all kadm.DescribedTransactions, id string) *producers.Holder {
	t, ok := all[id]
	if !ok {
		return nil
	}
	return &producers.Holder{
		ProducerID:    t.ProducerID,
		Epoch:         t.ProducerEpoch,
		State:         t.State,
		StartMillis:   t.StartTimestamp,
		TimeoutMillis: t.TimeoutMillis,
	}
}

// txnIDEntries returns, for each transactional id, what the fronts need to let its producer continue after the switch. `here` describes the
// ids on the cluster that the clients move to. `there` describes the ids on the cluster that they leave, and `lost` is true if that cluster
// could not list them.
func (a *attempt) txnIDEntries(
	ctx context.Context,
	h *txnHandover,
	final *endsReader,
	here, there kadm.DescribedTransactions,
	lost bool,
) map[string]txnnote.IDState {
	store, side := a.other.sourceTxnStore(a)
	oldSnapshot, unknown := store.Snapshot(side)
	var inits map[string]txnnote.ProducerInits
	if lost && a.to.side == epoch.SideDestination {
		oldSnapshot = a.s.TxnNotes(a.m.Mirror).LatestSnapshot(oldSnapshot)
		inits = a.s.TxnNotes(wavenote.MirrorOf(a.s.View, a.m.Mirror)).ProducerInits()
	}
	h.store = store
	h.oldSnapshot = cmp.Or(oldSnapshot, &txnnote.Snapshot{})
	var written map[txnnote.Identity]txnnote.Sequences
	if len(there) > 0 && unknown == nil {
		written, unknown = a.readSequences(ctx, final)
	}
	if unknown != nil {
		h.warnings = append(h.warnings,
			fmt.Sprintf("each transactional producer gets an error, because its sequences can't be read: %v", unknown))
	}
	ids := slices.Concat(slices.Collect(maps.Keys(here)), slices.Collect(maps.Keys(there)),
		slices.Collect(maps.Keys(h.oldSnapshot.IDs)), slices.Collect(maps.Keys(inits)))
	ids = slices.DeleteFunc(ids, func(id string) bool { return a.unmovedTxnIDs[id] })
	slices.Sort(ids)
	out := map[string]txnnote.IDState{}
	recentlyUsed := a.recentlyInitialised()
	for _, id := range slices.Compact(ids) {
		l := txnnote.OldClusterState{Holder: txnHolder(there, id), Lost: lost, Before: h.oldSnapshot.IDs[id]}
		var err error
		l.Adoption, err = store.Adoption(h.oldSnapshot, id)
		if l.Adoption != nil {
			h.adopted = append(h.adopted, id)
			if l.Before.AfterAdoption(*l.Adoption).Partial {
				l.First, err = store.FirstSequences(h.oldSnapshot, id)
			}
		}
		if l.Holder != nil {
			l.Written = written[txnnote.IdentityOf(l.Holder)]
		}
		l.ApplyInits(inits[id], h.oldSnapshot.At)
		p := l.NewState(txnHolder(here, id))
		if err != nil {
			h.warnings = append(h.warnings, fmt.Sprintf("the producer of transactional id %s gets an error: %v", problem.Quoted(id), err))
		}
		if unknown != nil || err != nil {
			p.MustAbort = true
			p.Next = nil
		}

		// An id that matches no case below has expired on both clusters. It is omitted, so that the ledger doesn't grow for ever.
		//
		// p has three versions of the producer id and epoch, each of which may be nil. p.Local is the version on the cluster that the
		// clients move to. p.Newest is the newest version on any cluster. p.Client is the version that the producer uses.
		switch {
		case p.Local != nil:
			out[id] = p // The cluster that the clients move to has the transactional id.
		case (lost || l.Holder != nil) && p.Newest != nil:
			out[id] = p // The cluster that the clients leave has the transactional id, or can't list its ids.
		case l.Adoption != nil:
			// The id is in use: its producer came to its present cluster in an earlier switch, and was given a new producer id there.
			out[id] = p
		case p.Client != nil && recentlyUsed(id):
			// A producer has recently initialised the id, so the id can't have expired yet. Keep it, so that fenced producers stay fenced
			// even if a cluster has come back empty.
			out[id] = p
		}
	}
	return out
}

// recentlyInitialised returns a function that reports whether a producer has recently sent InitProducerId for a transactional id. The
// fronts store these requests in the ledgers. The function reads those entries only when needed, because clients are waiting.
func (a *attempt) recentlyInitialised() func(id string) bool {
	whole := wavenote.MirrorOf(a.s.View, a.m.Mirror)
	own := sync.OnceValue(a.s.TxnNotes(whole).ProducerInits)
	others := sync.OnceValue(a.s.frontsLeader().TxnNotes(whole).ProducerInits)
	return func(id string) bool { return slices.Concat(own()[id], others()[id]).Recent(time.Now()) }
}

// addTo adds the outcome of moving the transactional ids to a switch's result: the warnings, and the transactions that were aborted.
func (h txnHandover) addTo(got *failoverResult) {
	got.Warnings = append(got.Warnings, h.warnings...)
	if len(h.aborted) > 0 {
		got.Data = strings.TrimSpace(got.Facts + " Aborted, so the records are missing: " + switchover.FirstFew(h.aborted) + ".")
	}
}

// forgetAdoptions removes outdated ledger notes after a switch. When a transactional producer moves, Lockstep obtains a new producer id for
// it, and stores the id in such a note. Once the producer has left that cluster again, the note only takes up space.
func (a *attempt) forgetAdoptions(ctx context.Context) {
	if h := a.handover; len(h.adopted) > 0 {
		if err := h.store.DeleteAdoptions(ctx, h.oldSnapshot, h.adopted); err != nil {
			a.s.Logger.Warn("outdated notes about transactional producers stay in the ledger", "mirror", a.m.Mirror, "err", err)
		}
	}
}
