package twin

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// unusedClusterChanges tracks the writes, commits and topic changes that test steps have made straight at the brokers of the cluster that
// the clients don't use. None of these changes may ever become visible through the front.
type unusedClusterChanges struct {
	// divergedValues holds, by topic, the values of records that were written to the old cluster after the switch, while no Lockstep
	// mirrors into that cluster.
	divergedValues map[string][]string
	// unrepaired is true if the unused cluster was changed, and Lockstep may not have repaired the change yet.
	unrepaired bool
	commits    []offsetKey
	touched    []string // the topics and groups that were changed on the unused cluster since the last "settle" step
}

// skipIfSplit wraps a step, so that the step is skipped while both clusters have clients.
func skipIfSplit(do stepFunc) stepFunc {
	return func(r *run, ctx context.Context, s plot.Step) error {
		if r.isSplit() {
			return r.skip(s)
		}
		return do(r, ctx, s)
	}
}

// doAtUnusedCluster performs an action at the brokers of the cluster that the clients don't use. It reports whether the brokers have
// accepted the action.
func (r *run) doAtUnusedCluster(ctx context.Context, a action) bool {
	c := &client{address: r.brokers(!r.onNew)}
	defer c.close()
	// Use a short timeout, because Lockstep may undo the action before the client has seen its effect.
	ctx, cancel := context.WithTimeout(ctx, r.Patience/10)
	defer cancel()
	err := a(ctx, c)
	r.unrepaired = true
	r.Logf("it ends with %s", outcome(err))
	return err == nil
}

func (r *run) strayWrite(ctx context.Context, s plot.Step) error {
	if err := r.mend(ctx); err != nil {
		return err
	}
	recs := r.newBatchSpec(s.Args[0], s.Number(1), 1)
	// If the partition is not being mirrored, Lockstep notices the write only when mirroring next begins. The record must still never
	// become visible through the front.
	p := r.mirroringProcess()
	_, unseen := r.unseen[recs.topic]
	watched := p != nil && !unseen && !r.unrepaired && r.isMirroring(ctx, p, recs.topic, s.Number(1))
	recs.offset, r.touched = -1, append(r.touched, recs.topic)
	if !r.doAtUnusedCluster(ctx, func(ctx context.Context, c *client) error {
		return c.produce(ctx, recs, [16]byte{}, nonIdempotent(), -1, 11)
	}) || !r.expected().has(recs.topic, 0) {
		return nil
	}
	if watched {
		return r.awaitTrouble(ctx, p, s, recs.topic, nil)
	}
	if p != nil {
		r.Count(plot.Events, "a write past the proxy meets a partition that may not be mirrored", 1)
		return nil
	}
	if r.divergedValues[recs.topic] != nil {
		r.divergedValues[recs.topic] = append(r.divergedValues[recs.topic], recs.value(0))
	}
	return r.checkLateExport(ctx)
}

// checkLateExport checks that `lockstep late export` finds every record that was written to the old cluster after the switch.
func (r *run) checkLateExport(ctx context.Context) error {
	p, name := r.processes[first], fmt.Sprintf("late%d.jsonl", r.step)
	out := r.runCommand(ctx, p, "lockstep late export --all --output "+name)
	exported, _ := os.ReadFile(filepath.Join(p.dir, name)) // A missing file is a fault only if the loop below expects a value in it.
	for topic, values := range r.divergedValues {
		for _, v := range values {
			if !strings.Contains(string(exported), base64.StdEncoding.EncodeToString([]byte(v))) && !strings.Contains(string(exported), `"`+v+`"`) {
				return plot.Faultf("a diverged record is not found", "the export lacks %s of topic %s:\n%v", v, topic, out)
			}
		}
	}
	return nil
}

// strayCreate creates a topic on the new cluster, which the peer process then mirrors to the old cluster. This topic must not keep the
// clients from switching to the new cluster.
func (r *run) strayCreate(ctx context.Context, s plot.Step) error {
	const topic = "own"
	if !r.Has(peer) || r.Has(sites) || r.Has(inWaves) || r.onNew || r.expected().has(topic, 0) {
		return r.skip(s)
	}
	if err := r.mend(ctx); err != nil || !r.doAtUnusedCluster(ctx, createTopic(topic, 1)) {
		return err
	}
	if err := errors.Join(createTopic(topic, 1)(ctx, r.plain), r.snapshotPlain(ctx)); err != nil {
		return err
	}
	if err := poll(ctx, func() error {
		got, err := r.snapshotFront(ctx, "after "+s.Verb)
		if err == nil && !got.has(topic, 0) {
			return plot.Faultf("the peer does not mirror a topic", "the front lacks %s", topic)
		}
		return err
	}); err != nil {
		return err
	}
	return r.switchOver(ctx, s)
}

func (r *run) strayChange(ctx context.Context, s plot.Step) error {
	topic := s.Args[0]
	r.markChanged(topic, 0)
	r.touched = append(r.touched, topic)
	if s.Verb == "stray-grow" {
		r.doAtUnusedCluster(ctx, growTopic(topic))
	} else {
		r.doAtUnusedCluster(ctx, deleteTopic(topic))
		delete(r.divergedValues, topic)
	}
	return nil
}

// strayCommit commits an offset on the unused cluster, but only for a group that has such an offset on the clients' cluster too. Any other
// group would belong to the unused cluster, and Lockstep would rightly keep its offset.
func (r *run) strayCommit(ctx context.Context, s plot.Step) error {
	k := keyOf(s)
	if _, has := r.expected().offsets[k]; !has {
		return r.skip(s)
	}
	if r.doAtUnusedCluster(ctx, commitOffset(k, r.offsetAfterStart(k.topic, s.Number(2), s.Number(3)), false)) {
		r.commits, r.touched = append(r.commits, k), append(r.touched, strings.Fields(k.group)[0])
	}
	return nil
}

// deleteOrphanedCommits deletes each offset that strayCommit has committed, if the group no longer has an offset for that partition on the
// clients' cluster.
func (r *run) deleteOrphanedCommits(ctx context.Context) {
	r.commits = slices.DeleteFunc(r.commits, func(k offsetKey) bool {
		_, has := r.expected().offsets[k]
		if !has {
			r.doAtUnusedCluster(ctx, deleteOffset(k))
		}
		return !has
	})
}

func (r *run) strayDeleteGroup(ctx context.Context, s plot.Step) error {
	r.doAtUnusedCluster(ctx, deleteGroup(groupName(s.Args[0])))
	return nil
}
