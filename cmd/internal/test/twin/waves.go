package twin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// The waves move in the order tools, billing, and then the mirror with all the rest. Each may read its own topics and
// those of the later ones.
const (
	tools   = "tools"
	billing = "billing"

	wavesKey = `waves: [{name: tools, clients: {ids: [oracle-tools]}, groups: ["tools.*"]},` +
		` {name: billing, clients: {ids: [oracle-billing]}, topics: [beta, gamma], groups: ["billing.*"]}]`
)

// wave is what is switched together. A history without waves has one, the mirror.
type wave struct {
	name  string
	front *client
	onNew bool // its front shows the new cluster
	// told is what its client has last been shown of each topic, by the topic's id on the plain cluster.
	told map[[16]byte]topicView
}

func (r *run) makeWaves() {
	names, appended := []string{mirrorName}, map[string]int64{}
	if r.Has(inWaves) {
		names = []string{tools, billing, mirrorName}
	}
	for _, name := range names {
		r.wave = &wave{name: name, front: &client{address: r.Old, appended: appended}, told: map[[16]byte]topicView{}}
		if name != mirrorName {
			r.front.suffix = "-" + name
		}
		r.waves = append(r.waves, r.wave)
	}
}

// whole returns the mirror's own part, which is the last to leave the old cluster and the first to return.
func (r *run) whole() *wave { return r.waves[len(r.waves)-1] }

// named returns the mirror for any name that is no wave's.
func (r *run) named(name string) *wave {
	if i := slices.IndexFunc(r.waves, func(w *wave) bool { return w.name == name }); i >= 0 {
		return r.waves[i]
	}
	return r.whole()
}

func waveOfTopic(topic string) string {
	if topic == "beta" || topic == "gamma" {
		return billing
	}
	return mirrorName
}

func (r *run) ofTopic(topic string) *wave {
	return cmp.Or(r.adopted[topic], r.named(waveOfTopic(topic)))
}

func (r *run) ofGroup(group string) *wave {
	name, _, _ := strings.Cut(group, "-")
	return cmp.Or(r.adopted[group], r.named(name))
}

// mayRead reports whether a wave's clients can read a topic without spoiling the order of the waves.
func (r *run) mayRead(w *wave, topic string) bool {
	return slices.Index(r.waves, w) <= slices.Index(r.waves, r.ofTopic(topic))
}

// apart reports whether both clusters have clients.
func (r *run) apart() bool { return r.waves[0].onNew != r.whole().onNew }

// sides returns a wave for each cluster that has clients.
func (r *run) sides() []*wave {
	if r.apart() {
		return []*wave{r.waves[0], r.whole()}
	}
	return []*wave{r.whole()}
}

// focus returns the wave that a step is about. args is the form of its arguments.
func (r *run) focus(s plot.Step, args string) *wave {
	staying := slices.IndexFunc(r.waves, func(w *wave) bool { return !w.onNew })
	switch {
	case strings.HasPrefix(args, "GROUP"):
		return r.ofGroup(groupName(s.Args[0]))
	case strings.HasPrefix(args, "TOPIC"):
		return r.ofTopic(s.Args[0])
	case strings.HasPrefix(args, "WAVE"):
		return r.named(s.Args[0])
	case staying > 0 && s.Verb == "back":
		return r.waves[staying-1]
	case staying >= 0 && slices.Contains([]string{"switch", "back", "check", "crash-switch"}, s.Verb):
		return r.waves[staying]
	}
	return r.whole()
}

// owns reports whether a topic is one of the present wave's.
func (r *run) owns(topic string) bool { return r.ofTopic(topic) == r.wave }

// only returns the part of a view whose topics and groups belong to certain waves.
func (r *run) only(v view, keep func(*wave) bool) view {
	part := view{maps.Clone(v.topics), maps.Clone(v.offsets)}
	maps.DeleteFunc(part.topics, func(name string, _ topicView) bool { return !keep(r.ofTopic(name)) })
	maps.DeleteFunc(part.offsets, func(k groupKey, _ int64) bool { return !keep(r.ofGroup(k.group)) || !keep(r.ofTopic(k.topic)) })
	return part
}

// atHome returns a view without the offsets that the first cluster's groups have in moved topics. Those live with their topics,
// and are compared once the group has followed or the topic is back. It also lacks those that moved groups may still have in the
// copy of a deleted topic, which go with that.
func (r *run) atHome(v view) view {
	v.offsets = maps.Clone(v.offsets)
	maps.DeleteFunc(v.offsets, func(k groupKey, _ int64) bool {
		group, topic := r.ofGroup(k.group), r.ofTopic(k.topic)
		_, has := r.now().offsets[k]
		if !group.onNew {
			return topic.onNew // The offset lives with its topic, which has moved without the group.
		}
		// A moved group may still have an offset in the copy of a deleted topic, which the plain cluster has dropped.
		return !topic.onNew && r.gone[k.topic] && !has
	})
	return v
}

// lookAtHomes puts together what each wave's client sees of its own topics and groups.
func (r *run) lookAtHomes(ctx context.Context) (view, error) {
	all := view{map[string]topicView{}, map[groupKey]int64{}}
	for _, w := range r.waves {
		foreign := func(topic string) bool { return r.ofTopic(topic) != w }
		w.front.insist = true
		v, err := w.front.lookWithout(ctx, blind{topic: foreign, group: func(group string) bool { return r.ofGroup(group) != w }})
		w.front.insist = false
		if err != nil {
			return v, err
		}
		maps.Copy(all.topics, v.topics)
		maps.Copy(all.offsets, v.offsets)
	}
	return all, nil
}

// back takes the wave back that has moved last.
func (r *run) back(ctx context.Context, s plot.Step) error {
	if !r.onNew {
		return r.idle(s)
	}
	return r.switchOver(ctx, s)
}

// finish runs the command that ends a move. While waves are left, it must move nobody, and name them.
func (r *run) finish(ctx context.Context, s plot.Step) error {
	if r.onNew || !r.Has(sites) || !r.Has(inWaves) {
		return r.idle(s)
	}
	if err := r.mend(ctx); err != nil {
		return err
	}
	left := slices.DeleteFunc(slices.Clone(r.waves[:len(r.waves)-1]), func(w *wave) bool { return w.onNew })
	if len(left) == 0 {
		return r.switchOver(ctx, s)
	}
	rep := r.trySwitch(ctx, "lockstep switch --to new --json")
	if rep.Outcome == "switched" {
		return plot.Faultf("the last switch leaves waves behind", "%s", rep.Data)
	}
	for _, w := range left {
		if !strings.Contains(rep.Why, w.name) {
			return plot.Faultf("the last switch does not name a wave that is left", "it lacks %s: %s", w.name, rep.Why)
		}
	}
	return r.same(ctx, "after a switch that was refused")
}
