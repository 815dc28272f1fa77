package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// The administrator and the producer that bypass the fronts use separate topics, whose names begin with the name of a wave. Each such topic
// exists for only one step, so the other rules need no exception for it.

// meddle runs a planned switch during which somebody changes a topic directly at the brokers. From that moment on, one kind of request can
// be made to fail for a while.
func (r *run) meddle(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	if r.onNew && !r.mirrorsBack() {
		return errNothingToDo
	}
	wave := r.nextWave()
	from := r.home(wave)
	m := world.Meddling{
		From: from.cluster, To: r.other(from).cluster, Topic: fmt.Sprintf("%s-aside-%d", wave, r.step),
		Moment: s.Args[0], Act: s.Args[1], RequestKind: s.Args[2], For: millis(s.Number(3)),
	}
	if wave == readersWave { // this wave has no topics
		m.Act = "none"
	}
	if m.Act != "none" && m.Act != "create" {
		if err := from.cluster.CreateTopic(m.Topic, partitions, nil); err != nil {
			return err
		}
		backoff.Sleep(ctx, topicDiscoveryTime)
		if err := r.settle(ctx, s); err != nil {
			return err
		}
	}
	end := r.w.Meddle(m)
	rep := r.trySwitch(ctx, r.new.instances[0], r.switchLine())
	got := end()
	if rep.Outcome == "switched" {
		r.markSwitched(wave)
	}
	if got.Reached {
		r.Count(plot.Events, "somebody meddles when a switch is "+m.Moment, 1)
	}
	if err := errors.Join(got.Err, r.checkMeddleResult(ctx, m, got, rep)); err != nil || m.Act == "none" {
		return err
	}
	return r.deleteOnBoth(ctx, m.Topic)
}

// topicDiscoveryTime is how long a mirror may take to notice that a topic was created or deleted at the brokers.
const topicDiscoveryTime = 35 * time.Second

// checkMeddleResult compares the switch's report with what the clients can read afterwards.
func (r *run) checkMeddleResult(ctx context.Context, m world.Meddling, got world.MeddleResult, rep operator.SwitchReport) error {
	if rep.Outcome != "switched" && rep.Outcome != "given_up" {
		return plot.Faultf("a switch that was ready is "+rep.Outcome, "%s", rep.Why)
	}
	if got.Record == nil || rep.Outcome != "switched" {
		return nil
	}
	if got.CanRead(ctx, r.workload.client("auditor")) {
		r.Count(plot.Events, "a switch takes a record along that came past the front", 1)
		return nil
	}
	warned := strings.Join(rep.Warnings, "; ")
	// The switch compares the clusters for the last time before its decision, after the mirroring instances have reported that the copy is
	// complete. So it must notice a record that was written earlier. For partitions that fail over before the decision, the comparison
	// needs no such report.
	knowable := slices.Index(world.Moments(), m.Moment) < slices.Index(world.Moments(), "held") && !got.HasExceptions
	switch {
	case strings.Contains(rep.Data, "Nothing is missing"):
		return plot.Faultf("nothing is said to be missing, but a record is", "%s: %s", m.Topic, rep.Data)
	case !strings.Contains(warned, m.Topic) && (m.RequestKind == "none" || !strings.Contains(warned, "it is not known whether")):
		return plot.Faultf("a report doesn't name what stays behind", "%s: %s %s", m.Topic, rep.Data, warned)
	case knowable:
		return plot.Faultf("a switch goes on although it could know that a record stays behind", "%s: %s", m.Topic, warned)
	}
	r.Count(plot.Events, "a report names a record that came past the front", 1)
	return nil
}

// deleteOnBoth deletes a topic at the brokers of both clusters. It does so twice, because a mirror may copy the topic again while the other
// cluster still has it.
func (r *run) deleteOnBoth(ctx context.Context, topic string) error {
	for _, at := range []*site{r.old, r.new, r.old, r.new} {
		cl := r.workload.client("administrator", kgo.SeedBrokers(at.cluster.Addrs()...))
		_, err := kadm.NewClient(cl).DeleteTopic(ctx, topic)
		cl.Close()
		if err != nil && !errors.Is(err, kerr.UnknownTopicOrPartition) {
			return err
		}
		backoff.Sleep(ctx, time.Second) // by then, a copy that was about to be created exists
	}
	backoff.Sleep(ctx, topicDiscoveryTime)
	return nil
}
