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

// While waves are apart, a client may act on a topic or a group that lives on the other cluster, or ask about it. The
// act must take effect there or fail with an error, and the answer must be true.

// as gives the next step to the client of a wave.
func (r *run) as(context.Context, plot.Step) error {
	r.guest, r.guestStep = r.wave, r.step+1
	return nil
}

// actor returns the wave whose client takes a step. A write or a commit on the same cluster is left to the wave that has
// the topic or the group, because a switch would rightly refuse to part the two afterwards.
func (r *run) actor(s plot.Step) *wave {
	binds := slices.Contains([]string{"write", "transact", "abort", "commit", "reset"}, s.Verb)
	switch {
	case r.guestStep != r.step:
		return r.wave // No other wave's client was chosen for this step.
	case strings.HasPrefix(s.Verb, "direct-"):
		return r.wave // The step goes straight to the brokers, and through no wave's front.
	case binds && r.guest.onNew == r.onNew:
		return r.wave // It would tie the guest to a topic or a group of another wave on the same cluster.
	}
	return r.guest
}

// crosses reports whether a step names a topic or a group that lives on another cluster than the actor.
func (r *run) crosses(s plot.Step, actor *wave) bool {
	for k := range r.now().offsets {
		if s.Verb == "delete-group" && r.ofGroup(k.group) == r.wave && !actor.onNew && r.ofTopic(k.topic).onNew {
			return true
		}
	}
	ofOffset := slices.Contains([]string{"commit", "reset", "delete-offset"}, s.Verb)
	if actor.onNew != r.onNew {
		return true // The wave that the step is about is on the other cluster.
	}
	return ofOffset && r.ofTopic(s.Args[1]).onNew != actor.onNew // A step about a group's offset names a topic too.
}

// afarPatience is how long a client repeats such a request, and how long its effect may take to show.
const afarPatience = 10 * time.Second

// fromAfar does an act through the front first, and on the plain cluster only if the front has accepted it.
func (r *run) fromAfar(ctx context.Context, s plot.Step, actor *wave, a act) error {
	setsOffset := s.Verb == "commit" || s.Verb == "reset"
	if setsOffset && actor.onNew && r.gone[s.Args[1]] {
		// Until the copy is replaced, the client sees an earlier topic of that name, and its offset would belong to that.
		all, err := actor.front.topics(ctx)
		if t, has := all[s.Args[1]]; err == nil && has && !r.isCurrent(view{topics: map[string]topicView{s.Args[1]: {id: t.TopicID}}}, s.Args[1]) {
			return r.idle(s)
		}
	}
	brief, cancel := context.WithTimeout(ctx, afarPatience)
	got := a(brief, actor.front)
	cancel()
	r.Logf("at the client of %s, it ends with %s", actor.name, outcome(got))
	if _, refused := errors.AsType[*kerr.Error](got); refused {
		r.Count(plot.Events, s.Verb+" is refused, because it concerns the other cluster", 1)
		return r.same(ctx, "after a refused "+s.Verb)
	}
	r.Count(plot.Events, s.Verb+" is accepted, although it concerns the other cluster", 1)
	creates := s.Verb == "create"
	if setsOffset {
		creates = !r.now().hasGroup(groupName(s.Args[0])) // A group comes into being with its first offset.
	}
	if creates && got == nil && r.wave == r.whole() && actor.onNew && !r.onNew {
		r.Count(plot.Events, "a wave adopts a topic or a group", 1)
		r.adopted[groupName(s.Args[0])] = actor
		r.wave = actor
	}
	want := a(ctx, r.plain)
	if err := r.remember(ctx); err != nil {
		return err
	}
	brief, cancel = context.WithTimeout(ctx, afarPatience)
	defer cancel()
	err := poll(brief, func() error { return r.same(ctx, "after "+s.Verb+" from the other cluster") })
	if err == nil && outcome(got) != outcome(want) {
		return plot.Faultf(s.Verb+" from the other cluster ends otherwise", "it ends with %s instead of %s", outcome(got), outcome(want))
	}
	return err
}

// look has a wave's client look at everything, as a console does. The copies may lag at first, and are true once all is
// well. It reads only the records that its wave may read.
func (r *run) look(ctx context.Context, s plot.Step) error {
	if err := r.reach(ctx); err != nil {
		return err
	}
	// The copy of a deleted topic answers with errors until it is dropped.
	if _, err := r.glance(ctx, func(topic string) bool { return r.closed(topic) || r.gone[topic] }); err != nil {
		return err
	}
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	brief, cancel := context.WithTimeout(ctx, afarPatience)
	defer cancel()
	return poll(brief, func() error {
		got, err := r.glance(ctx, r.closed)
		if err != nil {
			return plot.Final(err)
		}
		return r.compareWith(r.atHome(got), r.atHome(r.visible())).all().fault("at a console")
	})
}

// glance returns what the present wave's client sees of all but some topics. It fails if that is shown a record which was never written, or
// an offset or a leader epoch below the one that it was told before.
func (r *run) glance(ctx context.Context, without func(topic string) bool) (got view, _ error) {
	unread := func(topic string) bool { return !r.mayRead(r.wave, topic) }
	if err := r.refusedAfar(ctx); err != nil {
		return got, err
	}
	if err := poll(ctx, func() (err error) { // Lockstep may be making or deleting a copy
		got, err = r.front.lookWithout(ctx, blind{topic: without, records: unread})
		return err
	}); err != nil {
		return got, plot.Faultf("a console can't read the front", "the client of %s does not see %v", r.name, err)
	}
	c := r.compare(got)
	for name, t := range got.topics {
		want := r.now().topics[name]
		if !r.isCurrent(got, name) {
			continue // an earlier topic of that name
		}
		was := r.told[want.id]
		for i := range min(len(t.partitions), len(want.partitions)) {
			p := &t.partitions[i]
			w := want.partitions[i]
			where := fmt.Sprintf("%s-%d", name, i)
			if unread(name) {
				p.records = slices.DeleteFunc(slices.Clone(w.records), func(rec oracle.Rec) bool { return rec.Offset >= p.end })
			}
			read := slices.DeleteFunc(slices.Clone(p.records), func(rec oracle.Rec) bool { return rec.Offset < w.start })
			c.records(where, read, w.records[:min(len(read), len(w.records))])
			if i >= len(was.partitions) {
				continue
			}
			switch before := was.partitions[i]; {
			case p.end < before.end:
				c.differ("an offset goes back", "the client of %s is told that %s ends at %d, after %d", r.name, where, p.end, before.end)
			case p.epoch < before.epoch && !unread(name):
				c.differ("a leader epoch falls", "the client of %s is told the epoch %d of %s, after %d",
					r.name, p.epoch, where, before.epoch)
			}
		}
		r.told[want.id] = t
	}
	return got, c.fault("at a console")
}

// closed reports whether a topic has left the present wave's cluster.
func (r *run) closed(topic string) bool { return !r.onNew && r.ofTopic(topic).onNew }

// visible returns what the present wave's client may see: all but such topics, and the other cluster's groups.
func (r *run) visible() view {
	v := view{maps.Clone(r.now().topics), maps.Clone(r.now().offsets)}
	maps.DeleteFunc(v.topics, func(name string, _ topicView) bool { return r.closed(name) })
	maps.DeleteFunc(v.offsets, func(k groupKey, _ int64) bool { return r.ofGroup(k.group).onNew != r.onNew })
	return v
}

// refusedAfar checks that the present wave's client is told the true configs of the rest, and an error for whatever else it asks.
func (r *run) refusedAfar(ctx context.Context) error {
	denied := func(err error) bool {
		return errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed)
	}
	for name, want := range r.now().topics {
		if !r.closed(name) {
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
	for k := range r.now().offsets {
		if r.ofGroup(k.group).onNew == r.onNew {
			continue
		}
		if _, err := ask(ctx, r.front, &kmsg.DescribeGroupsRequest{Groups: []string{k.group}}, 5, func(a *kmsg.DescribeGroupsResponse) []int16 {
			return []int16{a.Groups[0].ErrorCode}
		}); !denied(err) {
			return plot.Faultf("a group of the other cluster is described", "asking about %q ends with %s", k.group, outcome(err))
		}
	}
	return nil
}
