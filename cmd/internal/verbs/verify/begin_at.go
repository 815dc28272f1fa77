package verify

import (
	"context"
	"log/slog"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
)

// applyBeginAt excludes from the comparison the records that the mirror has skipped because of topics.begin_at. It reads the ledger only if
// a partition's log start offset is higher on the destination than on the source. If the ledger can't be read, the skipped records are
// reported as a difference.
func (r *verifier) applyBeginAt(ctx context.Context, parts []*partitionJob) {
	for _, p := range parts {
		if p.dst.start <= p.src.start || p.report.Compacted {
			continue
		}
		view, err := r.loadLedger(ctx)
		if err != nil {
			p.addNote("the ledger can't tell whether the copy begins later on purpose: %v", err)
			continue
		}
		if view == nil {
			continue
		}
		point, err := beginnote.Local.Shared(view, p.at.Topic)
		if err != nil {
			p.addNote("the ledger can't tell whether the copy begins later on purpose: %v", err)
		}
		if at := min(point.Offset(p.at.Partition), p.dst.start); at > p.src.start && point.Cluster == r.report.Source {
			p.addNote("topics.begin_at has left out offsets %d to %d", p.src.start, at-1)
			p.src.start = at
		}
	}
}

// dropUnbegunTopics removes a topic from names if the copy of one of its partitions has not begun. It reports the removed topics as not
// compared, and returns the rest. The proxy responds to requests for such a partition with NOT_LEADER_OR_FOLLOWER. Retrying would not help
// soon, because a fill can last for hours.
func (r *verifier) dropUnbegunTopics(ctx context.Context, names []string, topics *ask.Snapshot) []string {
	refusing := map[string]bool{}
	for _, k := range topics.Offsets(ctx, logread.HighWatermark, topics.Keys(names...)).Failed() {
		refusing[k.Topic] = true
	}
	if len(refusing) == 0 {
		return names
	}
	view, _ := r.loadLedger(ctx) // without the ledger, all topics are kept, and retries show whether the error is temporary
	return slices.DeleteFunc(names, func(topic string) bool {
		if view == nil || !refusing[topic] {
			return false
		}
		why := whyNotBegun(view, topic)
		if why.Words != "" {
			r.add(PartitionReport{Topic: topic, Partition: -1, Outcome: Failed, Error: why.Words, Commands: why.Commands})
		}
		return why.Words != ""
	})
}

// reportSourceOnly reports a topic or a partition that exists only on the source. Normally that is a difference. But if the mirror has not
// begun the copy yet, the destination is merely lagging. The outcome is then "not compared", unless CaughtUp is set.
func (r *verifier) reportSourceOnly(ctx context.Context, d Difference) {
	notYetMirrored := problem.Say("it is not mirrored yet: Lockstep finds what is new on the source within seconds, so wait and run this again; "+
		"if it stays so, %s says why", problem.Run("describe"))
	view, _ := r.loadLedger(ctx) // without the ledger, the missing topic or partition is reported as a difference
	unbegun := view != nil && view.Partition(d.Topic, max(d.Partition, 0)) == nil && !failedOver(view, d.Topic)
	if unbegun && !r.o.CaughtUp {
		r.add(PartitionReport{
			Topic:     d.Topic,
			Partition: d.Partition,
			Outcome:   Failed,
			Error:     notYetMirrored.Words,
			Commands:  notYetMirrored.Commands,
		})
		return
	}
	report := PartitionReport{Topic: d.Topic, Partition: d.Partition, Outcome: Different, Difference: &d}
	if unbegun {
		d.Detail = report.Commands.Keep(notYetMirrored)
	}
	r.add(report)
}

// failedOver reports whether a topic has failed over. The mirror will then not copy any new partitions of the topic.
func failedOver(view *ledger.View, topic string) bool {
	p := view.Partition(topic, 0)
	return p != nil && p.Record != nil && p.Stopped()
}

// whyNotBegun explains why a topic has a partition whose copy has not begun. It returns an empty text if the copies of all partitions have
// begun, or will begin in a moment.
func whyNotBegun(view *ledger.View, topic string) (why problem.Text) {
	view.EachOf(topic, func(p *ledger.Partition) {
		switch f := view.ActiveFill(p); {
		case p.Record == nil || p.Log.Open() != nil:
		case p.Record.State == epoch.StateFailed:
			why = problem.Say("the mirror has FAILED before its first record: %s says why", problem.Run("status"))
		case why.Words == "" && f != nil && f.Reached < f.Target:
			why = problem.Say("same_offsets is still filling the destination, "+
				"and records are mirrored only afterwards: %s shows the time to go", problem.Run("status"))
		}
	})
	return why
}

// cachedLedger is the result of reading the destination's ledger: the ledger's contents, or the error. It is kept so that a run of
// `lockstep verify` reads the ledger at most once.
type cachedLedger struct {
	view *ledger.View
	err  error
}

// loadLedger reads the destination's ledger on the first call, and returns the cached result on later calls. It returns nil if the
// destination has no ledger topic.
func (r *verifier) loadLedger(ctx context.Context) (*ledger.View, error) {
	if r.ledgerCache == nil {
		r.ledgerCache = &cachedLedger{}
		r.ledgerCache.view, r.ledgerCache.err = r.readLedger(ctx)
	}
	return r.ledgerCache.view, r.ledgerCache.err
}

func (r *verifier) readLedger(ctx context.Context) (*ledger.View, error) {
	ctx, cancel := transit.WithTimeout(ctx, r.o.RetryFor)
	defer cancel()
	listed, err := ask.All(ctx, r.dst.cl)
	former := listed.Topic(ledger.FormerTopic)
	if err != nil {
		return nil, err
	}
	if !listed.Topics.Has(ledger.Topic) {
		// Earlier releases named the ledger __mirror_state, and the ledger may still have that name. But Kafka's own mirroring (KIP-1279)
		// has an internal topic of the same name. So the topic is not a ledger if it is internal, or if it has the wrong number of
		// partitions.
		if former.IsInternal || len(former.Partitions) != ledger.Partitions {
			return nil, nil
		}
	}
	return ledger.ReadOnce(ctx, ledger.ViewOptions{Client: r.o.Destination, Logger: slog.New(slog.DiscardHandler)})
}
