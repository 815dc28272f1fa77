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

// handover is what an attempt does for the transactional producers behind the fence.
type handover struct {
	aborted  []string // the transactions that are left open
	warnings []string
	ending   *txnnote.Stay // on the cluster that clients leave
	book     txnnote.Book  // has it
	adopted  []string      // the ids that have an adoption in it
}

// handOver stores what the fronts need to let transactional producers go on (W5). It fails if a transaction is open
// that the operator has not given up. final may be nil if the source is lost.
func (a *attempt) handOver(ctx context.Context, final *finalEnds) (h handover, err error) {
	var there kadm.DescribedTransactions
	tells := false
	if !a.req.Lost {
		if _, err := final.get(ctx); err != nil { // it waits for the markers
			return h, err
		}
		there, tells, err = describeTransactions(ctx, a.from.client)
		if err == nil {
			h.aborted, err = a.openTransactions(ctx, there, true, final)
		}
		if err != nil {
			return h, fmt.Errorf("it is not known which transactions are open: %w", err)
		}
		if len(h.aborted) > 0 && !a.req.AbortTransactions {
			return h, fmt.Errorf("%s began just before the clients were held back: try again, or abort it with --abort-transactions",
				switchover.Some(h.aborted))
		}
	}
	// Nothing may keep clients on a lost source.
	ask := ctx
	if a.req.Lost {
		var cancel context.CancelFunc
		ask, cancel = context.WithTimeout(ctx, switchover.AskLimit)
		defer cancel()
	}
	here, listens, err := describeTransactions(ask, a.to.client)
	if err != nil && !a.req.Lost {
		return h, fmt.Errorf("the cluster that clients go to did not describe its transactional ids: %w", err)
	}
	stay := &txnnote.Stay{Attempt: a.st.Attempt, At: time.Now().UTC()}
	if listens {
		stay.IDs = a.passages(ctx, &h, final, here, there, !tells)
		stay.Blind = !tells
	} else if err != nil { // a cluster that has just started may still be loading them
		stay.Blind = true
		stay.IDs = a.passages(ctx, &h, final, nil, nil, true)
		stay.SetUnseen()
	}
	dropped, err := a.s.Book(a.m.Mirror).PutStay(ctx, a.to.is, stay)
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

func holder(all kadm.DescribedTransactions, id string) *producers.Holder {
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

// passages returns, by transactional id, what the fronts must know to let its producer go on after the switch. here has the ids on the
// cluster that clients go to, and there those on the cluster that they leave. lost says that the latter can't list its ids.
func (a *attempt) passages(
	ctx context.Context,
	h *handover,
	final *finalEnds,
	here, there kadm.DescribedTransactions,
	lost bool,
) map[string]txnnote.Passage {
	book, side := a.other.leaving(a)
	ending, unknown := book.Stay(side)
	var takings map[string]txnnote.Takings
	if lost && a.to.is == epoch.SideDestination {
		ending = a.s.Book(a.m.Mirror).Latest(ending)
		takings = a.s.Book(wavenote.Whole(a.s.View, a.m.Mirror)).Takings()
	}
	h.book = book
	h.ending = cmp.Or(ending, &txnnote.Stay{})
	var written map[txnnote.Identity]txnnote.Sequences
	if len(there) > 0 && unknown == nil {
		written, unknown = a.sequences(ctx, final)
	}
	if unknown != nil {
		h.warnings = append(h.warnings,
			fmt.Sprintf("each transactional producer gets an error, because its sequences can't be read: %v", unknown))
	}
	ids := slices.Concat(slices.Collect(maps.Keys(here)), slices.Collect(maps.Keys(there)),
		slices.Collect(maps.Keys(h.ending.IDs)), slices.Collect(maps.Keys(takings)))
	ids = slices.DeleteFunc(ids, func(id string) bool { return a.bystanders[id] })
	slices.Sort(ids)
	out := map[string]txnnote.Passage{}
	takenLately := a.takenLately()
	for _, id := range slices.Compact(ids) {
		l := txnnote.Leaving{Holder: holder(there, id), Lost: lost, Before: h.ending.IDs[id]}
		var err error
		l.Adoption, err = book.Adoption(h.ending, id)
		if l.Adoption != nil {
			h.adopted = append(h.adopted, id)
			if l.Before.After(*l.Adoption).Partial {
				l.First, err = book.AllFirst(h.ending, id)
			}
		}
		if l.Holder != nil {
			l.Written = written[txnnote.Of(l.Holder)]
		}
		l.Recollect(takings[id], h.ending.At)
		p := l.Arrive(holder(here, id))
		if err != nil {
			h.warnings = append(h.warnings, fmt.Sprintf("the producer of transactional id %s gets an error: %v", problem.Quoted(id), err))
		}
		if unknown != nil || err != nil {
			p.Broken = true
			p.Next = nil
		}

		// An id that fits no case has expired on both clusters, and is left out so that the ledger doesn't grow for ever. p has the id's
		// producer id and epoch three times, each of which may be nil: on the cluster that clients go to (Here), the newest on any cluster
		// (There), and as the producer knows them (Client).
		switch {
		case p.Here != nil:
			out[id] = p // The cluster that clients go to knows the id.
		case (lost || l.Holder != nil) && p.There != nil:
			out[id] = p // The cluster that they leave knows it, or can't tell whether it still does.
		case l.Adoption != nil:
			out[id] = p // A producer had moved to the cluster that they leave, and Lockstep has given it a producer id there.
		case p.Client != nil && takenLately(id):
			// A producer has lately initialized the id, so it can't have expired yet. A cluster that has come back empty must not forget
			// which producers it had fenced.
			out[id] = p
		}
	}
	return out
}

// takenLately returns a function that reports whether a producer has lately taken a transactional id with InitProducerId, as the fronts
// have recorded in the ledgers. Clients wait, so those entries are read only when needed.
func (a *attempt) takenLately() func(id string) bool {
	whole := wavenote.Whole(a.s.View, a.m.Mirror)
	own := sync.OnceValue(a.s.Book(whole).Takings)
	others := sync.OnceValue(a.s.obeyed().Book(whole).Takings)
	return func(id string) bool { return slices.Concat(own()[id], others()[id]).Recent(time.Now()) }
}

// tell puts the aborted transactions into the description of the cluster that clients go to.
func (h handover) tell(got *arrived) {
	got.Warnings = append(got.Warnings, h.warnings...)
	if len(h.aborted) > 0 {
		got.Data = strings.TrimSpace(got.Facts + " Aborted, so the records are missing: " + switchover.Some(h.aborted) + ".")
	}
}

// forgetAdoptions removes the notes of the stay that the switch has ended. They only take room.
func (a *attempt) forgetAdoptions(ctx context.Context) {
	if h := a.handover; len(h.adopted) > 0 {
		if err := h.book.Forget(ctx, h.ending, h.adopted); err != nil {
			a.s.Logger.Warn("outdated notes about transactional producers stay in the ledger", "mirror", a.m.Mirror, "err", err)
		}
	}
}
