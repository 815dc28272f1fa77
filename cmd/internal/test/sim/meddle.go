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

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// An administrator and a writer who go past the fronts have topics of their own, which begin with the name of a wave. Each lives for
// one step, so the other rules need no excuse for them.

// meddle runs a planned switch in which they act, and in which requests fail from then on.
func (r *run) meddle(ctx context.Context, s plot.Step) error {
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	if r.onNew && !r.goesBack() {
		return errIdle
	}
	wave := r.next()
	from := r.home(wave)
	m := world.Meddling{
		From: from.cluster, To: r.other(from).cluster, Topic: fmt.Sprintf("%s-aside-%d", wave, r.step),
		Moment: s.Args[0], Act: s.Args[1], Question: s.Args[2], For: millis(s.Number(3)),
	}
	if wave == readersWave { // it has no topics
		m.Act = "none"
	}
	if m.Act != "none" && m.Act != "create" {
		if err := from.cluster.CreateTopic(m.Topic, partitions, nil); err != nil {
			return err
		}
		backoff.Sleep(ctx, topicsListed)
		if err := r.settle(ctx, s); err != nil {
			return err
		}
	}
	end := r.w.Meddle(m)
	rep := r.trySwitch(ctx, r.new.instances[0], r.switchLine())
	got := end()
	if rep.Outcome == "switched" {
		r.arrived(wave)
	}
	if got.Reached {
		r.Count(plot.Events, "somebody meddles when a switch is "+m.Moment, 1)
	}
	if err := errors.Join(got.Err, r.judgeMeddled(ctx, m, got, rep)); err != nil || m.Act == "none" {
		return err
	}
	return r.dropAside(ctx, m.Topic)
}

// topicsListed is the time in which a mirror finds a topic that was created or deleted at the brokers.
const topicsListed = 35 * time.Second

// judgeMeddled holds the report against what the clients can read.
func (r *run) judgeMeddled(ctx context.Context, m world.Meddling, got world.Meddled, rep report) error {
	if rep.Outcome != "switched" && rep.Outcome != "given_up" {
		return plot.Faultf("a switch that was ready is "+rep.Outcome, "%s", rep.Why)
	}
	if got.Record == nil || rep.Outcome != "switched" {
		return nil
	}
	if got.Finds(ctx, r.crowd.client("auditor")) {
		r.Count(plot.Events, "a switch takes a record along that came past the front", 1)
		return nil
	}
	warned := strings.Join(rep.Warnings, "; ")
	// The last comparison before the decision follows the owners' answers, but it needs none for partitions that have stopped.
	knowable := slices.Index(world.Moments(), m.Moment) < slices.Index(world.Moments(), "held") && !got.Excepts
	switch {
	case strings.Contains(rep.Data, "Nothing is missing"):
		return plot.Faultf("nothing is said to be missing, but a record is", "%s: %s", m.Topic, rep.Data)
	case !strings.Contains(warned, m.Topic) && (m.Question == "none" || !strings.Contains(warned, "it is not known whether")):
		return plot.Faultf("a report doesn't name what stays behind", "%s: %s %s", m.Topic, rep.Data, warned)
	case knowable:
		return plot.Faultf("a switch goes on although it could know that a record stays behind", "%s: %s", m.Topic, warned)
	}
	r.Count(plot.Events, "a report names a record that came past the front", 1)
	return nil
}

// dropAside deletes a topic at the brokers of both clusters. Either may copy it from the other once more, until that has none.
func (r *run) dropAside(ctx context.Context, topic string) error {
	for _, at := range []*site{r.old, r.new, r.old, r.new} {
		cl := r.crowd.client("administrator", kgo.SeedBrokers(at.cluster.Addrs()...))
		_, err := kadm.NewClient(cl).DeleteTopic(ctx, topic)
		cl.Close()
		if err != nil && !errors.Is(err, kerr.UnknownTopicOrPartition) {
			return err
		}
		backoff.Sleep(ctx, time.Second) // a copy that was about to be created is there by then
	}
	backoff.Sleep(ctx, topicsListed)
	return nil
}
