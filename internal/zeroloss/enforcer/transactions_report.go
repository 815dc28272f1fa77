package enforcer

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

// addTxnStatus adds the protection of transactions to the status z, which must already contain the topics. If transactions are not
// protected, it also adds a finding for the operator. The parameter missing is the reason to give if zero_loss.transactions is configured,
// but not in force yet.
func (k *Enforcer) addTxnStatus(
	z *verdict.ZeroLoss,
	troubles *verdict.Findings,
	facts zeroloss.LedgerFacts,
	missing zeroloss.Cause,
	sourceUnreadable bool,
) {
	protection := zeroloss.TxnProtection{Cause: missing}
	configured := k.config.Load().settings.Transactions
	k.journal.Read(func(s *zeroloss.State) {
		if s.Settings.Transactions {
			protection = s.Transactions(facts)
			configured = true
		}
	})
	if !configured {
		return
	}
	if i := slices.IndexFunc(z.Topics, func(t zeroloss.TopicProtection) bool { return t.Cause.ConcernsCopy() }); i >= 0 && protection.Protected {
		// A transaction may include any topic. So a problem with one topic's copy leaves transactions unprotected.
		protection = zeroloss.TxnProtection{Cause: z.Topics[i].Cause}
	}
	z.Transactions = &protection
	if protection.Protected && sourceUnreadable {
		// The unreadable source is already reported as a problem for the topics, so don't report it again.
		protection = zeroloss.TxnProtection{Cause: zeroloss.SourceUnreadable}
		z.Text += " So are transactions."
		return
	}
	if protection.Protected {
		z.Text += " Transactions are protected" + k.uncoverableClause() + "."
		return
	}
	t := k.unprotectedTrouble(zeroloss.TopicProtection{Cause: protection.Cause, Front: protection.Front})
	t.Title = "transactions are not protected"
	if protection.Cause == zeroloss.EarlierTxns {
		t.Remedy = "Protection begins by itself when all topics are protected, those transactions have ended, and the groups are in step."
	}
	z.Text += " Transactions are not protected now."
	troubles.Add("", "", t)
}

// reportTransactions adds the part about transactions to a failover's report, if zero_loss.transactions is set.
func (k *Enforcer) reportTransactions(ctx context.Context, r *zeroloss.Report, facts zeroloss.LedgerFacts, claim int64) {
	var due bool
	var offsets []zeroloss.GroupOffset
	k.journal.Read(func(s *zeroloss.State) {
		due = s.Settings.Transactions || k.config.Load().settings.Transactions
		for _, list := range s.Groups {
			offsets = append(offsets, list...)
		}
	})
	// Retry while some group on the destination lacks the offsets of its last transaction. A coordinator may need a moment. Also, offsets
	// can't be committed for a group until its former members on the destination are gone.
	for due {
		k.raiseOffsets(ctx, claim, offsets)
		onDestination := fetchOffsets(ctx, kadm.NewClient(k.o.DestinationClient), offsets)
		k.journal.Read(func(s *zeroloss.State) {
			s.ReportTransactions(r, facts, claim, k.keptPartition, func(o zeroloss.GroupOffset) bool {
				at, known := onDestination(o)
				return known && at >= k.requiredOffset(o, claim)
			})
		})
		due = r.Transactions.Cause == zeroloss.NoOffsets && backoff.Sleep(ctx, pollInterval)
	}
}

// uncoverableClause returns a clause that names the mirrored topics which zero_loss can never protect, or "" if there are none.
func (k *Enforcer) uncoverableClause() string {
	names := slices.DeleteFunc(slices.Collect(maps.Keys(k.o.Destination.Topics())), func(topic string) bool {
		return zeroloss.Coverable(topic) || ledger.IsDrillTopic(topic)
	})
	slices.Sort(names)
	if len(names) == 0 {
		return ""
	}
	return ", except in " + listNames(names)
}

// txnReportText returns the sentence about transactions for a failover's report, without its full stop.
func txnReportText(r *zeroloss.Report, sourceReadAt time.Time, except string) string {
	t := r.Transactions
	switch {
	case t.Cause == zeroloss.NoOffsets:
		groups := make([]string, len(t.Groups))
		for i, g := range t.Groups {
			groups[i] = problem.Name(g, 200)
		}
		return "Transactions are not exact, because group " + listNames(groups) +
			" lacks the offsets of its last one, and may repeat output"
	case !t.Whole:
		return "Transactions may be torn, because " + causeText(zeroloss.TopicProtection{Cause: t.Cause, Front: t.Front})
	}
	whole := "In the mirrored topics" + except +
		", every transaction that passed a front is whole with its offsets, or absent and never acknowledged"
	switch {
	case !t.Conditional:
		return whole
	case r.Conditional && len(r.Whole) > 0:
		return whole + ", on the same condition"
	}
	return whole + unlessLifted(sourceReadAt)
}
