package keeper

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// statusOfTransactions adds to what Status has found about the topics. missing is the cause if the journal has no such terms.
func (k *Keeper) statusOfTransactions(
	z *verdict.ZeroLoss,
	troubles *verdict.Findings,
	others zeroloss.Others,
	missing zeroloss.Cause,
	unheard bool,
) {
	standing := zeroloss.TxnProtection{Cause: missing}
	asked := k.file.Load().terms.Transactions
	k.journal.Read(func(s *zeroloss.State) {
		if s.Terms.Transactions {
			standing = s.Transactions(others)
			asked = true
		}
	})
	if !asked {
		return
	}
	if i := slices.IndexFunc(z.Topics, func(t zeroloss.Topic) bool { return t.Cause.OfCopy() }); i >= 0 && standing.Protected {
		standing = zeroloss.TxnProtection{Cause: z.Topics[i].Cause} // a transaction may span all topics
	}
	z.Transactions = &standing
	if standing.Protected && unheard { // the topics have that trouble too
		standing = zeroloss.TxnProtection{Cause: zeroloss.Unheard}
		z.Text += " So are transactions."
		return
	}
	if standing.Protected {
		z.Text += " Transactions are protected" + k.uncovered() + "."
		return
	}
	t := k.unprotected(zeroloss.Topic{Cause: standing.Cause, Front: standing.Front})
	t.Title = "transactions are not protected"
	if standing.Cause == zeroloss.Earlier {
		t.Remedy = "Protection begins by itself when all topics are protected, those transactions have ended, and the groups are in step."
	}
	z.Text += " Transactions are not protected now."
	troubles.Add("", "", t)
}

// reportTransactions adds to a failover's report, if the terms are about transactions.
func (k *Keeper) reportTransactions(ctx context.Context, r *zeroloss.Report, others zeroloss.Others, claim int64) {
	var asked bool
	var offsets []zeroloss.Offset
	k.journal.Read(func(s *zeroloss.State) {
		asked = s.Terms.Transactions || k.file.Load().terms.Transactions
		for _, list := range s.Groups {
			offsets = append(offsets, list...)
		}
	})
	// A coordinator may need a moment, and a group that had members here gets its offsets late.
	for asked {
		k.raiseOffsets(ctx, claim, offsets)
		here := fetchOffsets(ctx, kadm.NewClient(k.o.DestinationClient), offsets)
		k.journal.Read(func(s *zeroloss.State) {
			s.ReportTransactions(r, others, claim, k.kept, func(o zeroloss.Offset) bool {
				at, known := here(o)
				return known && at >= k.owed(o, claim)
			})
		})
		asked = r.Transactions.Cause == zeroloss.NoOffsets && backoff.Sleep(ctx, pace)
	}
}

// uncovered returns a clause that names the mirrored topics which no terms can cover, or "" if there are none.
func (k *Keeper) uncovered() string {
	names := slices.DeleteFunc(slices.Collect(maps.Keys(k.o.Destination.Topics())), func(topic string) bool {
		return zeroloss.Coverable(topic) || ledger.IsDrillTopic(topic)
	})
	slices.Sort(names)
	if len(names) == 0 {
		return ""
	}
	return ", except in " + some(names)
}

// txnWords returns a sentence without its full stop.
func txnWords(r *zeroloss.Report, heard time.Time, except string) string {
	t := r.Transactions
	switch {
	case t.Cause == zeroloss.NoOffsets:
		groups := make([]string, len(t.Groups))
		for i, g := range t.Groups {
			groups[i] = problem.Name(g, 200)
		}
		return "Transactions are not exact, because group " + some(groups) + " lacks the offsets of its last one, and may repeat output"
	case !t.Whole:
		return "Transactions may be torn, because " + why(zeroloss.Topic{Cause: t.Cause, Front: t.Front})
	}
	whole := "In the mirrored topics" + except +
		", every transaction that passed a front is whole with its offsets, or absent and never acknowledged"
	switch {
	case !t.Conditional:
		return whole
	case r.Conditional && len(r.Whole) > 0:
		return whole + ", on the same condition"
	}
	return whole + unlessLifted(heard)
}
