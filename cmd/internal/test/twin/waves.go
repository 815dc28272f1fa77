package twin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// The waves move in this order: tools, billing, and then the mirror itself with all remaining clients. Each wave may read its own topics
// and the topics of the later waves.
const (
	tools   = "tools"
	billing = "billing"

	wavesKey = `waves: [{name: tools, clients: {ids: [oracle-tools]}, groups: ["tools.*"]},` +
		` {name: billing, clients: {ids: [oracle-billing]}, topics: [beta, gamma], groups: ["billing.*"]}]`
)

// wave is the test's state for a set of clients and topics that are switched together: the wave's test client, and which cluster it is on.
// In a test run without waves, the whole mirror counts as one wave.
type wave struct {
	name  string
	front *client
	onNew bool // the front passes this wave's client to the new cluster
	// lastSeen holds each topic as the wave's client last saw it, by the topic's id on the plain cluster.
	lastSeen map[[16]byte]topicSnapshot
}

func (r *run) makeWaves() {
	names, appended := []string{mirrorName}, map[string]int64{}
	if r.Has(inWaves) {
		names = []string{tools, billing, mirrorName}
	}
	for _, name := range names {
		r.wave = &wave{name: name, front: &client{address: r.Old, appended: appended}, lastSeen: map[[16]byte]topicSnapshot{}}
		if name != mirrorName {
			r.front.suffix = "-" + name
		}
		r.waves = append(r.waves, r.wave)
	}
}

// mainWave returns the part of the mirror that belongs to no configured wave. This part is the last to leave the old cluster, and the first
// to return.
func (r *run) mainWave() *wave { return r.waves[len(r.waves)-1] }

// waveNamed returns the wave with the given name, or the main wave if no wave has that name.
func (r *run) waveNamed(name string) *wave {
	if i := slices.IndexFunc(r.waves, func(w *wave) bool { return w.name == name }); i >= 0 {
		return r.waves[i]
	}
	return r.mainWave()
}

func waveOfTopic(topic string) string {
	if topic == "beta" || topic == "gamma" {
		return billing
	}
	return mirrorName
}

func (r *run) ofTopic(topic string) *wave {
	return cmp.Or(r.adopted[topic], r.waveNamed(waveOfTopic(topic)))
}

func (r *run) ofGroup(group string) *wave {
	name, _, _ := strings.Cut(group, "-")
	return cmp.Or(r.adopted[group], r.waveNamed(name))
}

// mayRead reports whether a wave's clients can read a topic without making the planned order of the waves impossible.
func (r *run) mayRead(w *wave, topic string) bool {
	return slices.Index(r.waves, w) <= slices.Index(r.waves, r.ofTopic(topic))
}

// isSplit reports whether both clusters have clients, because only some waves have moved.
func (r *run) isSplit() bool { return r.waves[0].onNew != r.mainWave().onNew }

// onePerCluster returns one wave for each cluster that has clients.
func (r *run) onePerCluster() []*wave {
	if r.isSplit() {
		return []*wave{r.waves[0], r.mainWave()}
	}
	return []*wave{r.mainWave()}
}

// waveForStep returns the wave that a step is about. args is the form of the step's arguments, such as "TOPIC N".
func (r *run) waveForStep(s plot.Step, args string) *wave {
	staying := slices.IndexFunc(r.waves, func(w *wave) bool { return !w.onNew })
	switch {
	case strings.HasPrefix(args, "GROUP"):
		return r.ofGroup(groupName(s.Args[0]))
	case strings.HasPrefix(args, "TOPIC"):
		return r.ofTopic(s.Args[0])
	case strings.HasPrefix(args, "WAVE"):
		return r.waveNamed(s.Args[0])
	case staying > 0 && s.Verb == "back":
		return r.waves[staying-1]
	case staying >= 0 && slices.Contains([]string{"switch", "back", "check", "crash-switch"}, s.Verb):
		return r.waves[staying]
	}
	return r.mainWave()
}

// owns reports whether a topic belongs to the current wave.
func (r *run) owns(topic string) bool { return r.ofTopic(topic) == r.wave }

// filterByWave returns the part of a snapshot whose topics and groups belong to the waves that keep selects.
func (r *run) filterByWave(v snapshot, keep func(*wave) bool) snapshot {
	part := snapshot{maps.Clone(v.topics), maps.Clone(v.offsets)}
	maps.DeleteFunc(part.topics, func(name string, _ topicSnapshot) bool { return !keep(r.ofTopic(name)) })
	maps.DeleteFunc(part.offsets, func(k offsetKey, _ int64) bool { return !keep(r.ofGroup(k.group)) || !keep(r.ofTopic(k.topic)) })
	return part
}

// withoutExemptOffsets returns a snapshot without two kinds of committed offsets, which can't be compared at the moment.
//   - A group on the old cluster has an offset in a topic that has moved. The offset has moved with the topic. It is compared once the
//     group has moved too, or the topic is back.
//   - A group that has moved has an offset in the copy of a deleted topic. The offset disappears when the copy is deleted.
func (r *run) withoutExemptOffsets(v snapshot) snapshot {
	v.offsets = maps.Clone(v.offsets)
	maps.DeleteFunc(v.offsets, func(k offsetKey, _ int64) bool {
		group, topic := r.ofGroup(k.group), r.ofTopic(k.topic)
		_, has := r.expected().offsets[k]
		if !group.onNew {
			return topic.onNew // The offset stays with its topic, which has moved without the group.
		}
		// A moved group may still have an offset in the copy of a deleted topic, which the plain cluster has dropped.
		return !topic.onNew && r.deleteTried[k.topic] && !has
	})
	return v
}

// snapshotWaves lets each wave's client read that wave's own topics and groups, and merges the results into one snapshot.
func (r *run) snapshotWaves(ctx context.Context) (snapshot, error) {
	all := snapshot{map[string]topicSnapshot{}, map[offsetKey]int64{}}
	for _, w := range r.waves {
		foreign := func(topic string) bool { return r.ofTopic(topic) != w }
		w.front.retryUnknownTopic = true
		v, err := w.front.takeSnapshotWithout(ctx, snapshotFilter{
			topic: foreign,
			group: func(group string) bool { return r.ofGroup(group) != w },
		})
		w.front.retryUnknownTopic = false
		if err != nil {
			return v, err
		}
		maps.Copy(all.topics, v.topics)
		maps.Copy(all.offsets, v.offsets)
	}
	return all, nil
}

// back switches the wave that has moved last back to the old cluster.
func (r *run) back(ctx context.Context, s plot.Step) error {
	if !r.onNew {
		return r.skip(s)
	}
	return r.switchOver(ctx, s)
}

// finish runs the final switch of a migration, without --mirror. If some waves have not moved yet, the switch must move no client, and its
// refusal must list those waves.
func (r *run) finish(ctx context.Context, s plot.Step) error {
	if r.onNew || !r.Has(sites) || !r.Has(inWaves) {
		return r.skip(s)
	}
	if err := r.mend(ctx); err != nil {
		return err
	}
	remaining := slices.DeleteFunc(slices.Clone(r.waves[:len(r.waves)-1]), func(w *wave) bool { return w.onNew })
	if len(remaining) == 0 {
		return r.switchOver(ctx, s)
	}
	rep := r.trySwitch(ctx, "lockstep switch --to new --json")
	if rep.Outcome == "switched" {
		return plot.Faultf("the last switch leaves waves behind", "%s", rep.Data)
	}
	for _, w := range remaining {
		if !strings.Contains(rep.Why, w.name) {
			return plot.Faultf("the last switch does not name a wave that is left", "it lacks %s: %s", w.name, rep.Why)
		}
	}
	return r.checkSame(ctx, "after a switch that was refused")
}
