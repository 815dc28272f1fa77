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

// omit takes the records out of the comparison that topics.begin_at has left out. It reads the ledger only if a
// destination begins above its source. Without the ledger, those records count as a difference.
func (r *run) omit(ctx context.Context, parts []*partition) {
	for _, p := range parts {
		if p.dst.start <= p.src.start || p.report.Compacted {
			continue
		}
		view, err := r.ledger(ctx)
		if err != nil {
			p.note("the ledger can't tell whether the copy begins later on purpose: %v", err)
			continue
		}
		if view == nil {
			continue
		}
		point, err := beginnote.Local.Shared(view, p.at.Topic)
		if err != nil {
			p.note("the ledger can't tell whether the copy begins later on purpose: %v", err)
		}
		if at := min(point.Offset(p.at.Partition), p.dst.start); at > p.src.start && point.Cluster == r.report.Source {
			p.note("topics.begin_at has left out offsets %d to %d", p.src.start, at-1)
			p.src.start = at
		}
	}
}

// begun returns the topics whose partitions all have a log, and reports the others. Until then the proxy answers with
// NOT_LEADER_OR_FOLLOWER, which clients retry, and a fill can last for hours.
func (r *run) begun(ctx context.Context, names []string, topics *ask.Snapshot) []string {
	refusing := map[string]bool{}
	for _, k := range topics.Offsets(ctx, logread.HighWatermark, topics.Keys(names...)).Failed() {
		refusing[k.Topic] = true
	}
	if len(refusing) == 0 {
		return names
	}
	view, _ := r.ledger(ctx) // without it, the retries find out whether the refusal passes
	return slices.DeleteFunc(names, func(topic string) bool {
		if view == nil || !refusing[topic] {
			return false
		}
		why := notBegun(view, topic)
		if why.Words != "" {
			r.add(PartitionReport{Topic: topic, Partition: -1, Outcome: Failed, Error: why.Words, Commands: why.Commands})
		}
		return why.Words != ""
	})
}

// lacks reports a topic or a partition that only the source has. If the mirror has yet to begin it, the destination only
// lags, which is no difference unless CaughtUp is set.
func (r *run) lacks(ctx context.Context, d Difference) {
	young := problem.Say("it is not mirrored yet: Lockstep finds what is new on the source within seconds, so wait and run this again; "+
		"if it stays so, %s says why", problem.Run("describe"))
	view, _ := r.ledger(ctx) // without it, nothing excuses the lack
	unbegun := view != nil && view.Partition(d.Topic, max(d.Partition, 0)) == nil && !failedOver(view, d.Topic)
	if unbegun && !r.o.CaughtUp {
		r.add(PartitionReport{Topic: d.Topic, Partition: d.Partition, Outcome: Failed, Error: young.Words, Commands: young.Commands})
		return
	}
	report := PartitionReport{Topic: d.Topic, Partition: d.Partition, Outcome: Different, Difference: &d}
	if unbegun {
		d.Detail = report.Commands.Keep(young)
	}
	r.add(report)
}

// failedOver reports whether the mirror has left a topic, so that it will begin none of its new partitions.
func failedOver(view *ledger.View, topic string) bool {
	p := view.Partition(topic, 0)
	return p != nil && p.Record != nil && p.Stopped()
}

// notBegun says why a topic has a partition without a log. It returns "" if there is none, or if that is a matter of moments.
func notBegun(view *ledger.View, topic string) (why problem.Text) {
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

type knownLedger struct {
	view *ledger.View
	err  error
}

// ledger reads the ledger once for the plan. It returns nil if the destination lists none.
func (r *run) ledger(ctx context.Context) (*ledger.View, error) {
	if r.known == nil {
		r.known = &knownLedger{}
		r.known.view, r.known.err = r.readLedger(ctx)
	}
	return r.known.view, r.known.err
}

func (r *run) readLedger(ctx context.Context) (*ledger.View, error) {
	ctx, cancel := transit.WithTimeout(ctx, r.o.Patience)
	defer cancel()
	listed, err := ask.All(ctx, r.dst.cl)
	former := listed.Topic(ledger.FormerTopic)
	if err != nil {
		return nil, err
	}
	if !listed.Topics.Has(ledger.Topic) {
		// Earlier releases named the ledger __mirror_state, and it may still have that name. But Kafka's own mirroring
		// (KIP-1279) has an internal topic of the same name. Neither that nor a topic with another number of partitions is a
		// ledger.
		if former.IsInternal || len(former.Partitions) != ledger.Partitions {
			return nil, nil
		}
	}
	return ledger.ReadOnce(ctx, ledger.ViewOptions{Client: r.o.Destination, Logger: slog.New(slog.DiscardHandler)})
}
