package twin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// While waves are on different clusters, a client may change or query a topic or a group that is on the other cluster. A change must either
// take effect on that cluster or fail with an error. The response to a query must be true.

// as carries out the step "as", which makes the named wave's client perform the next step.
func (r *run) as(context.Context, plot.Step) error {
	r.chosenWave, r.chosenStep = r.wave, r.step+1
	return nil
}

// actor returns the wave whose client performs a step. If "as" has chosen a wave that is on the same cluster as the step's topic or group,
// a write or a commit is still performed by the wave that owns the topic or group. Otherwise the two waves would depend on each other, and
// a switch would rightly refuse to separate them.
func (r *run) actor(s plot.Step) *wave {
	binds := slices.Contains([]string{"write", "transact", "abort", "commit", "reset"}, s.Verb)
	switch {
	case r.chosenStep != r.step:
		return r.wave // No other wave's client was chosen for this step.
	case strings.HasPrefix(s.Verb, "direct-"):
		return r.wave // The step goes straight to the brokers, and through no wave's front.
	case binds && r.chosenWave.onNew == r.onNew:
		return r.wave // The step would make the chosen wave depend on a topic or a group of another wave on the same cluster.
	}
	return r.chosenWave
}

// crossesClusters reports whether a step concerns a topic or a group that is on a different cluster from the actor's client.
func (r *run) crossesClusters(s plot.Step, actor *wave) bool {
	for k := range r.expected().offsets {
		if s.Verb == "delete-group" && r.ofGroup(k.group) == r.wave && !actor.onNew && r.ofTopic(k.topic).onNew {
			return true
		}
	}
	ofOffset := slices.Contains([]string{"commit", "reset", "delete-offset"}, s.Verb)
	if actor.onNew != r.onNew {
		return true // The wave that the step is about is on the other cluster.
	}
	return ofOffset && r.ofTopic(s.Args[1]).onNew != actor.onNew // A step about a group's offset concerns a topic too.
}

// crossClusterTimeout is how long a client retries a request about the other cluster, and how long the request's effect may take to become
// visible.
const crossClusterTimeout = 10 * time.Second

// doAcrossClusters performs an action that concerns the other cluster. It performs the action through the front first, and on the plain
// cluster only if the front has accepted the action.
func (r *run) doAcrossClusters(ctx context.Context, s plot.Step, actor *wave, a action) error {
	setsOffset := s.Verb == "commit" || s.Verb == "reset"
	if setsOffset && actor.onNew && r.deleteTried[s.Args[1]] {
		// Until Lockstep replaces the copy, the client sees a deleted topic of the same name, and would commit the offset for that topic.
		all, err := actor.front.topics(ctx)
		if t, has := all[s.Args[1]]; err == nil && has && !r.isCurrent(snapshot{topics: map[string]topicSnapshot{s.Args[1]: {id: t.TopicID}}}, s.Args[1]) {
			return r.skip(s)
		}
	}
	brief, cancel := context.WithTimeout(ctx, crossClusterTimeout)
	got := a(brief, actor.front)
	cancel()
	r.Logf("at the client of %s, it ends with %s", actor.name, outcome(got))
	if _, refused := errors.AsType[*kerr.Error](got); refused {
		r.Count(plot.Events, s.Verb+" is refused, because it concerns the other cluster", 1)
		return r.checkSame(ctx, "after a refused "+s.Verb)
	}
	r.Count(plot.Events, s.Verb+" is accepted, although it concerns the other cluster", 1)
	creates := s.Verb == "create"
	if setsOffset {
		creates = !r.expected().hasGroup(groupName(s.Args[0])) // A group's first commit creates the group.
	}
	if creates && got == nil && r.wave == r.mainWave() && actor.onNew && !r.onNew {
		r.Count(plot.Events, "a wave adopts a topic or a group", 1)
		r.adopted[groupName(s.Args[0])] = actor
		r.wave = actor
	}
	want := a(ctx, r.plain)
	if err := r.snapshotPlain(ctx); err != nil {
		return err
	}
	brief, cancel = context.WithTimeout(ctx, crossClusterTimeout)
	defer cancel()
	err := poll(brief, func() error { return r.checkSame(ctx, "after "+s.Verb+" from the other cluster") })
	if err == nil && outcome(got) != outcome(want) {
		return plot.Faultf(s.Verb+" from the other cluster ends otherwise", "it ends with %s instead of %s", outcome(got), outcome(want))
	}
	return err
}

// look carries out the step "look": a wave's client queries all topics and groups, as an admin console does. The copies may lag at first,
// but must be correct once the installation has settled. The client fetches records only from the topics that its wave may read.
func (r *run) look(ctx context.Context, s plot.Step) error {
	if err := r.pickAddress(ctx); err != nil {
		return err
	}
	// Requests for the copy of a deleted topic fail until the copy is deleted too.
	if _, err := r.checkWaveSnapshot(ctx, func(topic string) bool { return r.topicMovedAway(topic) || r.deleteTried[topic] }); err != nil {
		return err
	}
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	brief, cancel := context.WithTimeout(ctx, crossClusterTimeout)
	defer cancel()
	return poll(brief, func() error {
		got, err := r.checkWaveSnapshot(ctx, r.topicMovedAway)
		if err != nil {
			return plot.Final(err)
		}
		return r.compareWith(r.withoutExemptOffsets(got), r.withoutExemptOffsets(r.expectedForWave())).compareAll().fault("at a console")
	})
}

// checkWaveSnapshot returns a snapshot of what the current wave's client sees, except the topics that without selects. It returns a fault
// if the client gets a record that was never written. It also returns a fault if an end offset or a leader epoch is lower than in the
// client's previous snapshot.
func (r *run) checkWaveSnapshot(ctx context.Context, without func(topic string) bool) (got snapshot, _ error) {
	unread := func(topic string) bool { return !r.mayRead(r.wave, topic) }
	if err := r.checkCrossClusterRefusals(ctx); err != nil {
		return got, err
	}
	if err := poll(ctx, func() (err error) { // Retry, because Lockstep may be creating or deleting a copy.
		got, err = r.front.takeSnapshotWithout(ctx, snapshotFilter{topic: without, records: unread})
		return err
	}); err != nil {
		return got, plot.Faultf("a console can't read the front", "the client of %s does not see %v", r.name, err)
	}
	c := r.compare(got)
	for name, t := range got.topics {
		want := r.expected().topics[name]
		if !r.isCurrent(got, name) {
			continue // This is a deleted topic of the same name.
		}
		was := r.lastSeen[want.id]
		for i := range min(len(t.partitions), len(want.partitions)) {
			p := &t.partitions[i]
			w := want.partitions[i]
			where := fmt.Sprintf("%s-%d", name, i)
			if unread(name) {
				p.records = slices.DeleteFunc(slices.Clone(w.records), func(rec oracle.Rec) bool { return rec.Offset >= p.end })
			}
			read := slices.DeleteFunc(slices.Clone(p.records), func(rec oracle.Rec) bool { return rec.Offset < w.start })
			c.compareRecords(where, read, w.records[:min(len(read), len(w.records))])
			if i >= len(was.partitions) {
				continue
			}
			switch before := was.partitions[i]; {
			case p.end < before.end:
				c.addDifference("an offset goes back", "the client of %s is told that %s ends at %d, after %d",
					r.name, where, p.end, before.end)
			case p.epoch < before.epoch && !unread(name):
				c.addDifference("a leader epoch falls", "the client of %s is told the epoch %d of %s, after %d",
					r.name, p.epoch, where, before.epoch)
			}
		}
		r.lastSeen[want.id] = t
	}
	return got, c.fault("at a console")
}

// topicMovedAway reports whether a topic has moved to the new cluster while the current wave is still on the old cluster.
func (r *run) topicMovedAway(topic string) bool { return !r.onNew && r.ofTopic(topic).onNew }

// expectedForWave returns what the current wave's client should see. That is the plain cluster's state without the topics that have moved
// away, and without the other cluster's groups.
func (r *run) expectedForWave() snapshot {
	v := snapshot{maps.Clone(r.expected().topics), maps.Clone(r.expected().offsets)}
	maps.DeleteFunc(v.topics, func(name string, _ topicSnapshot) bool { return r.topicMovedAway(name) })
	maps.DeleteFunc(v.offsets, func(k offsetKey, _ int64) bool { return r.ofGroup(k.group).onNew != r.onNew })
	return v
}

// checkCrossClusterRefusals checks what the current wave's client gets for topics that have moved away, and for the other cluster's groups.
// DescribeConfigs must return the topics' true configs. ListOffsets and DescribeGroups must fail with an authorisation error.
func (r *run) checkCrossClusterRefusals(ctx context.Context) error {
	denied := func(err error) bool {
		return errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed)
	}
	for name, want := range r.expected().topics {
		if !r.topicMovedAway(name) {
			continue
		}
		if _, err := r.front.offsets(ctx, map[string]int{name: 1}, latest, 0); !denied(err) {
			return plot.Faultf("the end of a moved topic is not refused", "asking for that of %s ends with %s", name, outcome(err))
		}
		if got, err := r.front.configs(ctx, []string{name}); err != nil || !maps.Equal(got[name], want.configs) {
			return plot.Faultf("the configs of a moved topic are not true",
				"%s has %v instead of %v: %s", name, got[name], want.configs, outcome(err))
		}
	}
	for k := range r.expected().offsets {
		if r.ofGroup(k.group).onNew == r.onNew {
			continue
		}
		if _, err := request(ctx, r.front, &kmsg.DescribeGroupsRequest{Groups: []string{k.group}}, 5, func(a *kmsg.DescribeGroupsResponse) []int16 {
			return []int16{a.Groups[0].ErrorCode}
		}); !denied(err) {
			return plot.Faultf("a group of the other cluster is described", "asking about %q ends with %s", k.group, outcome(err))
		}
	}
	return nil
}
