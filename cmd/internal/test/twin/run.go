package twin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

// rig is what a history runs on.
type rig struct {
	Clusters
	Options
	machine machine
	dir     string // an empty folder for configurations and logs
}

// anchor is a topic that no step deletes, because a mirror without topics can't be switched.
const anchor = "anchor"

// run is a history under way.
type run struct {
	rig
	plot.History
	plot.RunLog
	*site
	*wave   // that the present step is about
	waves   []*wave
	plain   *client
	began   time.Time
	served  time.Time // when the processes were first up
	step    int
	excused map[string]int   // the last step at which each excuse was used
	adopted map[string]*wave // the topics and groups that no wave names, and that a moved client has created; no two have one name

	guest     *wave // its client takes the step with the number guestStep
	guestStep int

	switched bool   // a front has shown the new cluster at some time
	checked  int    // the last step at which a check has said yes
	over     string // why the clusters have parted for good, as they may when a source is lost

	past    []moment
	unseen  map[string]change // topics that were made, deleted or grown since Lockstep has certainly looked
	deleted map[string]bool   // topics that were deleted since the last switch, and that the next one may keep
	gone    map[string]bool   // topics that a step has tried to delete
	hid     map[string]bool   // topics that had hidden records when a step trimmed them
	shown   map[[16]byte]topicView
	stopped map[string][16]byte // the topics that an operator has stopped, with the ids that they had on the plain cluster
	strays

	deletedAt map[string]time.Time // when each topic was last deleted
}

// change is what has happened to a topic.
type change struct {
	intact int       // the number of partitions that it has left alone
	at     time.Time // of the last act
}

// changed notes that Lockstep may not know a topic from a partition on.
func (r *run) changed(topic string, from int) {
	if c, ok := r.unseen[topic]; ok {
		from = min(from, c.intact)
	}
	r.unseen[topic] = change{from, time.Now()}
}

// moment is how the plain cluster looked after a step.
type moment struct {
	view
	since time.Time // the step had ended on both sides by then
}

func (r *run) now() view { return r.past[len(r.past)-1].view }

// play runs a history, and does not fail the test. Its processes end with the test.
func (g rig) play(t testing.TB, h plot.History) plot.Outcome {
	r := &run{
		rig:     g,
		History: h,
		began:   time.Now(),
		plain:   &client{address: g.Plain},
		excused: map[string]int{},
		unseen:  map[string]change{},
		deleted: map[string]bool{},
		gone:    map[string]bool{},
		hid:     map[string]bool{},
		shown:   map[[16]byte]topicView{},
		stopped: map[string][16]byte{},
	}
	r.late, r.adopted = map[string][]string{}, map[string]*wave{}
	r.deletedAt = map[string]time.Time{}
	r.makeWaves()
	for _, w := range r.waves {
		defer w.front.close()
	}
	defer r.plain.close()
	err := r.takeAll(t)
	return r.Outcome(r.step, err)
}

func (r *run) takeAll(t testing.TB) (err error) {
	ctx := network.With(t.Context(), r.machine.net())
	r.site, err = newSite(t, r.rig, r.History)
	if err != nil {
		return err
	}
	if err := r.take(ctx, (*run).begin, plot.Step{}); err != nil {
		return err
	}
	r.served = time.Now()
	all := verbs()
	for _, s := range r.Steps {
		r.step++
		r.Logf("%d. %v", r.step, s)
		r.Count(plot.Steps, s.Verb, 1)
		r.wave = r.focus(s, all[s.Verb].args)
		if err := r.take(ctx, all[s.Verb].do, s); err != nil {
			return err
		}
		if r.over != "" && r.step < len(r.Steps) {
			r.Count(plot.Endings, r.over, 1)
			break
		}
	}
	return nil
}

func (r *run) take(ctx context.Context, do stepFunc, s plot.Step) error {
	ctx, cancel := context.WithTimeout(ctx, r.Patience)
	defer cancel()
	err := do(r, ctx, s)
	for _, p := range r.processes {
		if err := p.died(); err != nil {
			return err
		}
	}
	return err
}

// excuse counts something that a check has let pass, once for each step.
func (r *run) excuse(what string) {
	if at, ok := r.excused[what]; !ok || at != r.step {
		r.excused[what] = r.step
		r.Count(plot.Excuses, what, 1)
	}
}

// idle counts a step that has nothing to act on.
func (r *run) idle(s plot.Step) error {
	r.Count(plot.Events, s.Verb+" has nothing to act on", 1)
	return nil
}

func (r *run) begin(ctx context.Context, _ plot.Step) error {
	for _, address := range []string{r.Old, r.New, r.Plain} {
		c := &client{address: address}
		err := errors.Join(c.coordinator(ctx, 0, anchor), c.coordinator(ctx, 1, anchor))
		if err == nil && address != r.New {
			err = createTopic(anchor, 1)(ctx, c)
		}
		c.close()
		if err != nil {
			return err
		}
	}
	return errors.Join(r.remember(ctx), r.up(ctx))
}

type stepFunc func(*run, context.Context, plot.Step) error

type verb struct {
	args string
	do   stepFunc
}

// verbs returns the steps that a history can have.
func verbs() map[string]verb {
	const place = "TOPIC PARTITION"
	all := map[string]verb{
		// Clients do these through the front and on the plain cluster. N counts records. A group whose name ends in
		// "queue" is a share group.
		"write":         {place + " N", (*run).write},
		"transact":      {place + " N", (*run).write},
		"abort":         {place + " N", (*run).write},
		"trim":          {place + " N", (*run).trim},
		"commit":        {"GROUP " + place + " N", (*run).commit}, // N records after the log start
		"reset":         {"GROUP " + place + " N", (*run).commit}, // the same without a leader epoch
		"delete-group":  {"GROUP", (*run).deleteGroup},
		"delete-offset": {"GROUP " + place, (*run).deleteGroup},
		"as":            {"WAVE", (*run).as}, // its client takes the next step
		"look":          {"WAVE", (*run).look},

		// These happen to Lockstep.
		"switch":       {"", (*run).switchOver}, // of the next wave; or back, if all are on the new cluster
		"back":         {"", (*run).back},
		"finish":       {"", (*run).finish},
		"check":        {"", (*run).check},
		"settle":       {"", (*run).settle},               // the operator follows advice until all is well
		"crash-switch": {"PROCESS N", (*run).crashSwitch}, // the process is killed N ms into a switch
		"restart":      {"PROCESS", (*run).restart},
		"kill":         {"PROCESS", (*run).kill},
		"second":       {"", (*run).addInstance},
		"stall":        {"", (*run).stall},
		"mend":         {"", func(r *run, ctx context.Context, _ plot.Step) error { return r.mend(ctx) }},
		"lose":         {"", (*run).lose},
		"pause":        {"TOPIC", (*run).command},
		"resume":       {"TOPIC", (*run).command},
		"stop":         {"TOPIC", (*run).command},
		"start":        {"TOPIC", (*run).command},
		"break-file":   {"", (*run).spoilFile},
		"misspell":     {"", (*run).spoilFile},
		"spoil-ledger": {"", (*run).spoilLedger},

		// Somebody does these at the brokers of the cluster that the clients don't use.
		"stray-write":        {place, unused((*run).strayWrite)},
		"stray-delete":       {"TOPIC", unused((*run).strayChange)},
		"stray-create":       {"", unused((*run).strayCreate)},
		"stray-grow":         {"TOPIC", unused((*run).strayChange)},
		"stray-commit":       {"GROUP " + place + " N", unused((*run).strayCommit)},
		"stray-delete-group": {"GROUP", unused((*run).strayDeleteGroup)},
	}
	// Administrators do these on both sides. With the prefix they go past Lockstep, to the brokers that clients use.
	for name, args := range map[string]string{"create": "TOPIC N", "delete": "TOPIC", "grow": "TOPIC", "config": "TOPIC KEY=VALUE"} {
		all[name], all["direct-"+name] = verb{args, (*run).administer}, verb{args, (*run).administer}
	}
	return all
}

// reach gives the clients an address that works. While Lockstep is down, they use the old cluster's brokers as long as
// no switch forbids that. Otherwise they wait for a restart.
func (r *run) reach(ctx context.Context) error {
	p, other := r.processes[first], r.processes[peer]
	if p.child == nil && r.processes[second].child != nil {
		p = r.processes[second]
	}
	address := p.addr(frontPort)
	down := p.child == nil
	if !down && !r.whole().onNew {
		// In an installation of two parts, the front reaches the old cluster through the peer. At two sites it connects to
		// the brokers itself, but the clients are treated alike.
		down = other.wanted && other.child == nil
	}
	if down {
		if !r.switched {
			address = r.Old
		} else if err := r.up(ctx); err != nil {
			return err
		}
	}
	for _, w := range r.waves {
		w.front.moveTo(address)
	}
	return nil
}

// twice does an act on the plain cluster and then through the front, and compares the outcomes and the clusters.
func (r *run) twice(ctx context.Context, s plot.Step, a act) error {
	if err := r.reach(ctx); err != nil {
		return err
	}
	actor := r.actor(s)
	if r.crosses(s, actor) {
		return r.fromAfar(ctx, s, actor, a)
	}
	want, c := a(ctx, r.plain), actor.front
	if strings.HasPrefix(s.Verb, "direct-") {
		c = &client{address: r.brokers(r.onNew)}
		defer c.close()
	}
	c.insist = !unknown(want)
	got := a(ctx, c)
	c.insist = false
	if w, ok := errors.AsType[wrong](got); ok {
		return plot.Faultf(s.Verb+" is told a wrong "+w.what, "%v", w)
	}
	if outcome(got) != outcome(want) {
		short, _, _ := strings.Cut(outcome(got), " (")
		return plot.Faultf(s.Verb+" ends with "+short, "it ends with %s instead of %s", outcome(got), outcome(want))
	}
	defer r.withdrawCommits(ctx)
	return r.converge(ctx, "after "+s.Verb)
}

// converge compares the front with the plain cluster as it is now. Only real brokers get time for that, because they finish
// some acts after their answer, such as dropping the offsets of a deleted topic.
func (r *run) converge(ctx context.Context, when string) error {
	return poll(ctx, func() error {
		if err := r.remember(ctx); err != nil {
			return err
		}
		err := r.same(ctx, when)
		if err != nil && !r.real {
			return plot.Final(err)
		}
		return err
	})
}

func (r *run) brokers(ofNew bool) string {
	if ofNew {
		return r.New
	}
	return r.Old
}

func (r *run) lookAtBrokers(ctx context.Context, ofNew bool) (v view, err error) {
	c := &client{address: r.brokers(ofNew)}
	defer c.close()
	err = poll(ctx, func() error { // Lockstep may be deleting a topic there
		v, err = c.look(ctx)
		if err != nil {
			return fmt.Errorf("the brokers at %s don't show %w", c.address, err)
		}
		return nil
	})
	return v, err
}

func (r *run) remember(ctx context.Context) error {
	v, err := r.plain.look(ctx)
	if err != nil {
		return fmt.Errorf("the plain cluster does not show %w", err)
	}
	r.past = append(r.past, moment{v, time.Now()})
	return nil
}

func (r *run) lookAtFront(ctx context.Context, when string) (view, error) {
	if err := r.reach(ctx); err != nil {
		return view{}, err
	}
	v, err := r.lookAtHomes(ctx)
	if err != nil {
		return v, plot.Faultf(when+": the front can't be read", "the front does not show %v", err)
	}
	return v, nil
}

// same compares the front with the plain cluster, once.
func (r *run) same(ctx context.Context, when string) error {
	got, err := r.lookAtFront(ctx, when)
	if err != nil {
		return err
	}
	c := r.compareWith(r.atHome(got), r.atHome(r.now()))
	if c.all().kind == "" && r.front.address != r.Old {
		r.steady(c)
	}
	return c.fault(when)
}

// allWritable checks that each partition takes the writes of its wave.
func (r *run) allWritable(ctx context.Context, when string) error {
	if err := r.reach(ctx); err != nil || r.over != "" {
		return err
	}
	for name, t := range r.now().topics {
		for i := range t.partitions {
			if err := r.ofTopic(name).front.tryWrite(ctx, name, i); err != nil {
				return plot.Faultf(when+": nobody can write a topic", "a write to %s-%d ends with %s", name, i, outcome(err))
			}
		}
	}
	return nil
}

func (r *run) compare(got view) *comparison { return r.compareWith(got, r.now()) }

func (r *run) compareWith(got, want view) *comparison {
	return &comparison{got: got, want: want, appended: r.front.appended, onlyConfig: r.OnlyConfig, excuse: r.excuse}
}

// isCurrent reports whether a view has a topic under the id that clients know, and not an earlier topic of that name.
func (r *run) isCurrent(v view, topic string) bool {
	known, ok := r.shown[r.now().topics[topic].id]
	return ok && known.id == v.topics[topic].id
}

// steady checks what running clients rely on: a topic keeps its id, a new topic has a new one, and no epoch falls.
func (r *run) steady(c *comparison) {
	for name, got := range c.got.topics {
		id := c.want.topics[name].id
		before, known := r.shown[id]
		if known && before.id != got.id {
			c.differ("a topic's id changes", "topic %s has the id %x instead of %x", name, got.id, before.id)
			continue
		}
		for other := range maps.Keys(r.shown) {
			if other != id && r.shown[other].id == got.id {
				c.differ("a new topic has an old id", "topic %s has the id %x of a deleted topic", name, got.id)
			}
		}
		for i, was := range before.partitions {
			if now := got.partitions[i].epoch; now < was.epoch {
				c.differ("a leader epoch falls", "the leader epoch of %s-%d has fallen from %d to %d", name, i, was.epoch, now)
			}
		}
		if c.kind == "" {
			r.shown[id] = got
		}
	}
}
