package enforcer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// finalStatusWait is how long a failover's report waits for each front to say which uncopied records it has acknowledged or shown.
const finalStatusWait = time.Second

// Report returns what a failover to the destination has lost, as data and as text. It must be called after the partitions have failed over.
// st is the switch's state after the fronts have begun to make requests wait. If the loss can't be determined, r is nil and the text says
// why. If zero_loss is not configured, both results are empty.
func (k *Enforcer) Report(ctx context.Context, st epoch.Switch) (r *zeroloss.Report, text string) {
	if !k.Active() {
		return nil, ""
	}
	k.awaitFinalStatuses(ctx, st)
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := ask.Retry(ctx, func() error {
		return errors.Join(k.Seal(ctx, st.Seq), k.journal.Append(ctx, k.closingEntry(st.Claim)))
	}); err != nil {
		return nil, "Zero loss can't be confirmed, because " + causeText(zeroloss.TopicProtection{Cause: zeroloss.JournalUnreadable}) + "."
	}
	current, err := k.o.Destination.Sync(ctx, time.Now())
	if err != nil {
		return nil, "Zero loss can't be confirmed, because the destination's ledger can't be read to its end."
	}
	// The report states that it knows of all lifts up to this time. So take the time first, and read the lifts afterwards.
	sourceReadAt := k.o.Source.FreshAt()
	facts := k.ledgerFacts()
	facts.PartitionCounts = k.reportedTopics(current, st.Claim)
	k.journal.Read(func(s *zeroloss.State) { r = s.Report(facts, st.Claim, k.keptPartition) })
	k.reportTransactions(ctx, r, facts, st.Claim)
	r.Acks0 = k.allAcks0()
	return r, reportText(r, sourceReadAt, k.uncoverableClause()) + acks0Text(r.Acks0)
}

// reportedTopics returns the topics that the report of a failover's losses must mention, with their numbers of partitions. Partitions whose
// ledger entries can't be read are counted too. The parameter claim is the sequence number of the `switch --lost`.
func (k *Enforcer) reportedTopics(v ledger.SyncedView, claim int64) map[string]int32 {
	counts := map[string]int32{}
	for topic := range v.Topics() {
		selected := k.Protects(topic) || k.config.Load().selection.Covers(topic)
		switch {
		case !selected:
			// Neither the zero_loss settings in force nor this instance's configuration select the topic.
		case ledger.IsDrillTopic(topic):
			// A drill's topic has no records of clients.
		case k.deletedOnSource(topic):
			// The source has deleted the topic, so there is nothing to protect.
		case k.movedBefore(topic, claim):
			// The topic had moved to the destination with its wave before this failover.
		default:
			v.EachOf(topic, func(p *ledger.Partition) { counts[topic] = max(counts[topic], p.Partition+1) })
		}
	}
	return counts
}

// awaitFinalStatuses waits until every front has reported which uncopied records it has acknowledged or shown. It returns at once if any
// front has not confirmed st, the switch's state, because reports from only some of the fronts are of no use.
func (k *Enforcer) awaitFinalStatuses(ctx context.Context, st epoch.Switch) {
	ctx, cancel := context.WithTimeout(ctx, finalStatusWait)
	defer cancel()
	facts := k.ledgerFacts()
	acks := k.o.Destination.SwitchAcks(k.o.Mirror)
	for id := range facts.Registered {
		if acks[id].Seq < st.Seq {
			return
		}
	}
	// A timeout is ignored. The failover's report can then confirm less, but stays true.
	_ = k.journal.Await(ctx, func(s *zeroloss.State) bool { return s.AllFrontsReported(facts, st.Claim) })
}

// keptPartition returns what the failover has kept of a partition, according to the destination's ledger. It returns nil if the partition
// has not failed over, or if the copy may lack records below its end. The report then doesn't list the topic as complete.
func (k *Enforcer) keptPartition(key partkey.Key) *zeroloss.KeptPartition {
	p := k.o.Destination.Partition(key.Topic, key.Partition)
	if p == nil || p.Record == nil || p.Record.State != epoch.StateStopped {
		return nil
	}
	r := p.Record
	switch {
	case r.Left == nil || r.Left.Offset < 0:
		return nil // The failover has not stored where the copy ends.
	case r.Left.Trimmed:
		return nil // The destination's retention has deleted records that the source still kept.
	case r.Lacks:
		return nil // The copy of a compacted topic may lack values of keys that the source still has.
	case beginnote.Of(k.o.Destination, r) > 0:
		return nil // topics.begin_at has left the oldest records out of the copy.
	}
	return &zeroloss.KeptPartition{End: r.Left.Offset, Open: r.Left.Open, Torn: r.Left.Part}
}

func reportText(r *zeroloss.Report, sourceReadAt time.Time, uncovered string) string {
	var sentences, lost []string
	for _, l := range r.Lost {
		lost = append(lost, fmt.Sprintf("%v from offset %d to at least %d", partkey.Of(l.Topic, l.Partition), l.From, l.To))
	}
	if len(lost) > 0 {
		sentences = append(sentences, "Despite zero_loss, records are missing: "+listNames(lost))
	}
	if len(r.Whole) > 0 {
		s := "Nothing that a front has acknowledged or shown is missing in " + listNames(r.Whole)
		if r.Conditional {
			s += unlessLifted(sourceReadAt)
		}
		sentences = append(sentences, s)
	}
	if len(r.Undecided) > 0 {
		sentences = append(sentences,
			"But transactions whose markers have not reached "+listNames(r.Undecided)+
				" are absent there, even if their commit was acknowledged")
	}
	for unknown := slices.Clone(r.Unknown); len(unknown) > 0; {
		var names []string
		cause := causeText(unknown[0])
		unknown = slices.DeleteFunc(unknown, func(t zeroloss.TopicProtection) bool {
			if causeText(t) == cause {
				names = append(names, t.Name)
			}
			return causeText(t) == cause
		})
		sentences = append(sentences, "Zero loss can't be confirmed for "+listNames(names)+", because "+cause)
	}
	if r.Transactions != nil {
		sentences = append(sentences, txnReportText(r, sourceReadAt, uncovered))
	}
	if len(sentences) == 0 {
		return "Zero loss can't be confirmed, because the copy of no protected topic had begun."
	}
	return strings.Join(sentences, ". ") + "."
}
