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

// strays is what was done at the brokers that clients don't use. None of it may ever reach the front.
type strays struct {
	// late holds, by topic, the values that were written to an old cluster that no Lockstep keeps in step.
	late map[string][]string
	// strayed says that something was done there which no Lockstep has certainly put right.
	strayed bool
	commits []groupKey
	touched []string // the topics and groups that were changed there since all was last well
}

// unused makes a step idle while both clusters have clients.
func unused(do stepFunc) stepFunc {
	return func(r *run, ctx context.Context, s plot.Step) error {
		if r.apart() {
			return r.idle(s)
		}
		return do(r, ctx, s)
	}
}

// stray does an act there, and reports whether the brokers have accepted it.
func (r *run) stray(ctx context.Context, a act) bool {
	c := &client{address: r.brokers(!r.onNew)}
	defer c.close()
	// Lockstep may undo the act before the client has seen its effect.
	ctx, cancel := context.WithTimeout(ctx, r.Patience/10)
	defer cancel()
	err := a(ctx, c)
	r.strayed = true
	r.Logf("it ends with %s", outcome(err))
	return err == nil
}

func (r *run) strayWrite(ctx context.Context, s plot.Step) error {
	if err := r.mend(ctx); err != nil {
		return err
	}
	recs := r.records(s.Args[0], s.Number(1), 1)
	// In a partition that is not being mirrored, the write is only met by the next start. It must never reach the front.
	p := r.follower()
	_, unseen := r.unseen[recs.topic]
	watched := p != nil && !unseen && !r.strayed && r.mirrors(ctx, p, recs.topic, s.Number(1))
	recs.offset, r.touched = -1, append(r.touched, recs.topic)
	if !r.stray(ctx, func(ctx context.Context, c *client) error {
		return c.produce(ctx, recs, [16]byte{}, anonymous(), -1, 11)
	}) || !r.now().has(recs.topic, 0) {
		return nil
	}
	if watched {
		return r.noticed(ctx, p, s, recs.topic, nil)
	}
	if p != nil {
		r.Count(plot.Events, "a write past the proxy meets a partition that may not be mirrored", 1)
		return nil
	}
	if r.late[recs.topic] != nil {
		r.late[recs.topic] = append(r.late[recs.topic], recs.value(0))
	}
	return r.findsLate(ctx)
}

// findsLate checks that `lockstep late` finds every record that was written to the old cluster after the switch.
func (r *run) findsLate(ctx context.Context) error {
	p, name := r.processes[first], fmt.Sprintf("late%d.jsonl", r.step)
	out := r.operate(ctx, p, "lockstep late export --all --output "+name)
	exported, _ := os.ReadFile(filepath.Join(p.dir, name)) // the values below tell whether it should exist
	for topic, values := range r.late {
		for _, v := range values {
			if !strings.Contains(string(exported), base64.StdEncoding.EncodeToString([]byte(v))) && !strings.Contains(string(exported), `"`+v+`"`) {
				return plot.Faultf("a late record is not found", "the export lacks %s of topic %s:\n%v", v, topic, out)
			}
		}
	}
	return nil
}

// strayCreate makes a topic on the new cluster, which the peer mirrors to the old one. That must not keep clients there.
func (r *run) strayCreate(ctx context.Context, s plot.Step) error {
	const topic = "own"
	if !r.Has(peer) || r.Has(sites) || r.Has(inWaves) || r.onNew || r.now().has(topic, 0) {
		return r.idle(s)
	}
	if err := r.mend(ctx); err != nil || !r.stray(ctx, createTopic(topic, 1)) {
		return err
	}
	if err := errors.Join(createTopic(topic, 1)(ctx, r.plain), r.remember(ctx)); err != nil {
		return err
	}
	if err := poll(ctx, func() error {
		got, err := r.lookAtFront(ctx, "after "+s.Verb)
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
	r.changed(topic, 0)
	r.touched = append(r.touched, topic)
	if s.Verb == "stray-grow" {
		r.stray(ctx, growTopic(topic))
	} else {
		r.stray(ctx, deleteTopic(topic))
		delete(r.late, topic)
	}
	return nil
}

// strayCommit moves a group that the clients' cluster has too. Any other group would be the other cluster's own, and
// would rightly stay.
func (r *run) strayCommit(ctx context.Context, s plot.Step) error {
	k := keyOf(s)
	if _, has := r.now().offsets[k]; !has {
		return r.idle(s)
	}
	if r.stray(ctx, commitOffset(k, r.within(k.topic, s.Number(2), s.Number(3)), false)) {
		r.commits, r.touched = append(r.commits, k), append(r.touched, strings.Fields(k.group)[0])
	}
	return nil
}

// withdrawCommits deletes the stray commits whose group has lost that offset on the clients' cluster.
func (r *run) withdrawCommits(ctx context.Context) {
	r.commits = slices.DeleteFunc(r.commits, func(k groupKey) bool {
		_, has := r.now().offsets[k]
		if !has {
			r.stray(ctx, deleteOffset(k))
		}
		return !has
	})
}

func (r *run) strayDeleteGroup(ctx context.Context, s plot.Step) error {
	r.stray(ctx, deleteGroup(groupName(s.Args[0])))
	return nil
}
