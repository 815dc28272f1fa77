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

// environment is everything that a test run needs besides its steps: the three clusters, the options, a way to run Lockstep, and a folder
// for files.
type environment struct {
	Clusters
	Options
	machine machine
	dir     string // an empty folder for configurations and logs
}

// anchorTopic is a topic that no step deletes, because a mirror without topics can't be switched.
const anchorTopic = "anchor"

// run is the state of one test run, which performs a list of steps (a history) both through Lockstep and on a plain cluster. It holds the
// processes, the clients, and everything that the checks must remember between steps.
type run struct {
	environment
	plot.History
	plot.RunLog
	*installation
	*wave        // the wave that the current step is about
	waves        []*wave
	plain        *client
	began        time.Time
	servingSince time.Time // when the processes were first up
	step         int
	excused      map[string]int // the last step at which each excuse was used
	// adopted maps a topic or a group to the moved wave whose client has created it, if no wave's configuration lists the name. No topic
	// has the same name as a group.
	adopted map[string]*wave

	chosenWave *wave // chosenWave is the wave that "as" has chosen. Its client performs the step with the number chosenStep.
	chosenStep int

	switched    bool // a front has passed clients to the new cluster at some time
	checkedStep int  // the last step at which `switch --check` has succeeded
	// endReason, if set, ends the history. It says why Lockstep's data differs from the plain cluster's for good, for example after a lost
	// source.
	endReason string

	snapshots []timedSnapshot
	// unseen holds the topics that were created, deleted or given more partitions, if Lockstep may not have noticed the change yet.
	unseen map[string]topicChange
	// deleted holds the topics that were deleted since the last switch, and that may reappear after the next switch.
	deleted     map[string]bool
	deleteTried map[string]bool // topics that a step has tried to delete
	hadHidden   map[string]bool // topics that had hidden records when a step trimmed them
	// lastShown holds each topic as the front last showed it, by the topic's id on the plain cluster.
	lastShown map[[16]byte]topicSnapshot
	// failedOver holds the topics that an operator has failed over, with the ids that they had on the plain cluster.
	failedOver map[string][16]byte
	unusedClusterChanges

	deletedAt map[string]time.Time // when each topic was last deleted
}

// topicChange describes a topic's recent creation, deletion or growth, which Lockstep may not have noticed yet. The test's checks use it to
// excuse partitions that are missing from the copy.
type topicChange struct {
	intact int       // the number of partitions that the change didn't affect
	at     time.Time // when the topic was last changed
}

// markChanged remembers that Lockstep may not have noticed a change to a topic's partitions, from the partition number from on.
func (r *run) markChanged(topic string, from int) {
	if c, ok := r.unseen[topic]; ok {
		from = min(from, c.intact)
	}
	r.unseen[topic] = topicChange{from, time.Now()}
}

// timedSnapshot is the contents of the plain reference cluster after one step of a test run, together with the time. After a lost source,
// the test uses these snapshots to check Lockstep's bounds on the loss.
type timedSnapshot struct {
	snapshot
	takenAt time.Time // By this time, the step had ended both through Lockstep and on the plain cluster.
}

// expected returns the plain cluster's latest snapshot, which is what clients should see through the front.
func (r *run) expected() snapshot { return r.snapshots[len(r.snapshots)-1].snapshot }

// play runs a history, and returns any fault in the outcome instead of failing the test. The Lockstep processes end with the test.
func (g environment) play(t testing.TB, h plot.History) plot.Outcome {
	r := &run{
		environment: g,
		History:     h,
		began:       time.Now(),
		plain:       &client{address: g.Plain},
		excused:     map[string]int{},
		unseen:      map[string]topicChange{},
		deleted:     map[string]bool{},
		deleteTried: map[string]bool{},
		hadHidden:   map[string]bool{},
		lastShown:   map[[16]byte]topicSnapshot{},
		failedOver:  map[string][16]byte{},
	}
	r.divergedValues, r.adopted = map[string][]string{}, map[string]*wave{}
	r.deletedAt = map[string]time.Time{}
	r.makeWaves()
	for _, w := range r.waves {
		defer w.front.close()
	}
	defer r.plain.close()
	err := r.runSteps(t)
	return r.Outcome(r.step, err)
}

func (r *run) runSteps(t testing.TB) (err error) {
	ctx := network.With(t.Context(), r.machine.net())
	r.installation, err = newInstallation(t, r.environment, r.History)
	if err != nil {
		return err
	}
	if err := r.runStep(ctx, (*run).begin, plot.Step{}); err != nil {
		return err
	}
	r.servingSince = time.Now()
	all := verbs()
	for _, s := range r.Steps {
		r.step++
		r.Logf("%d. %v", r.step, s)
		r.Count(plot.Steps, s.Verb, 1)
		r.wave = r.waveForStep(s, all[s.Verb].args)
		if err := r.runStep(ctx, all[s.Verb].do, s); err != nil {
			return err
		}
		if r.endReason != "" && r.step < len(r.Steps) {
			r.Count(plot.Endings, r.endReason, 1)
			break
		}
	}
	return nil
}

func (r *run) runStep(ctx context.Context, do stepFunc, s plot.Step) error {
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

// excuse counts a permitted exception to a check. Each kind of exception is counted at most once in a step.
func (r *run) excuse(what string) {
	if at, ok := r.excused[what]; !ok || at != r.step {
		r.excused[what] = r.step
		r.Count(plot.Excuses, what, 1)
	}
}

// skip counts a step that is skipped because it has nothing to act on.
func (r *run) skip(s plot.Step) error {
	r.Count(plot.Events, s.Verb+" has nothing to act on", 1)
	return nil
}

func (r *run) begin(ctx context.Context, _ plot.Step) error {
	for _, address := range []string{r.Old, r.New, r.Plain} {
		c := &client{address: address}
		err := errors.Join(c.awaitCoordinator(ctx, 0, anchorTopic), c.awaitCoordinator(ctx, 1, anchorTopic))
		if err == nil && address != r.New {
			err = createTopic(anchorTopic, 1)(ctx, c)
		}
		c.close()
		if err != nil {
			return err
		}
	}
	return errors.Join(r.snapshotPlain(ctx), r.up(ctx))
}

// stepFunc is a function that carries out one step of a test run, such as a write or a switch. It returns an error if the step finds a
// fault.
type stepFunc func(*run, context.Context, plot.Step) error

// stepKind defines one kind of step that a test run can contain, such as "write" or "switch": the form of its arguments, and the function
// that carries it out.
type stepKind struct {
	args string
	do   stepFunc
}

// verbs returns the steps that a history can have.
func verbs() map[string]stepKind {
	const place = "TOPIC PARTITION"
	all := map[string]stepKind{
		// Clients perform these steps through the front and on the plain cluster. N is a number of records. A group whose name ends in
		// "queue" is a share group.
		"write":         {place + " N", (*run).write},
		"transact":      {place + " N", (*run).write},
		"abort":         {place + " N", (*run).write},
		"trim":          {place + " N", (*run).trim},
		"commit":        {"GROUP " + place + " N", (*run).commit}, // commits the offset N above the log start offset
		"reset":         {"GROUP " + place + " N", (*run).commit}, // like commit, but without a leader epoch
		"delete-group":  {"GROUP", (*run).deleteGroup},
		"delete-offset": {"GROUP " + place, (*run).deleteGroup},
		"as":            {"WAVE", (*run).as}, // this wave's client performs the next step
		"look":          {"WAVE", (*run).look},

		// These steps operate or disturb Lockstep.
		"switch":       {"", (*run).switchOver}, // moves the next wave, or moves back if all waves are on the new cluster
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
		"break-file":   {"", (*run).breakFile},
		"misspell":     {"", (*run).breakFile},
		"spoil-ledger": {"", (*run).spoilLedger},

		// Somebody performs these steps at the brokers of the cluster that the clients don't use.
		"stray-write":        {place, skipIfSplit((*run).strayWrite)},
		"stray-delete":       {"TOPIC", skipIfSplit((*run).strayChange)},
		"stray-create":       {"", skipIfSplit((*run).strayCreate)},
		"stray-grow":         {"TOPIC", skipIfSplit((*run).strayChange)},
		"stray-commit":       {"GROUP " + place + " N", skipIfSplit((*run).strayCommit)},
		"stray-delete-group": {"GROUP", skipIfSplit((*run).strayDeleteGroup)},
	}
	// Administrators perform these steps through the front and on the plain cluster. With the prefix "direct-", a step bypasses Lockstep
	// and goes to the brokers of the cluster that the clients use.
	for name, args := range map[string]string{"create": "TOPIC N", "delete": "TOPIC", "grow": "TOPIC", "config": "TOPIC KEY=VALUE"} {
		all[name], all["direct-"+name] = stepKind{args, (*run).administer}, stepKind{args, (*run).administer}
	}
	return all
}

// pickAddress gives the clients an address that works. If Lockstep is down and no switch has happened yet, the clients use the old
// cluster's brokers. If Lockstep is down after a switch, pickAddress restarts it.
func (r *run) pickAddress(ctx context.Context) error {
	p, other := r.processes[first], r.processes[peer]
	if p.child == nil && r.processes[second].child != nil {
		p = r.processes[second]
	}
	address := p.addr(frontPort)
	down := p.child == nil
	if !down && !r.mainWave().onNew {
		// With a separate installation for each cluster, the front reaches the old cluster through the peer process. With two sites, the
		// front connects to the brokers itself, but the test treats the clients in the same way.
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

// doOnBoth performs an action on the plain cluster and then through the front. It compares the two results, and then the contents of the
// clusters.
func (r *run) doOnBoth(ctx context.Context, s plot.Step, a action) error {
	if err := r.pickAddress(ctx); err != nil {
		return err
	}
	actor := r.actor(s)
	if r.crossesClusters(s, actor) {
		return r.doAcrossClusters(ctx, s, actor, a)
	}
	want, c := a(ctx, r.plain), actor.front
	if strings.HasPrefix(s.Verb, "direct-") {
		c = &client{address: r.brokers(r.onNew)}
		defer c.close()
	}
	c.retryUnknownTopic = !isUnknownTopic(want)
	got := a(ctx, c)
	c.retryUnknownTopic = false
	if w, ok := errors.AsType[wrongNumberError](got); ok {
		return plot.Faultf(s.Verb+" is told a wrong "+w.what, "%v", w)
	}
	if outcome(got) != outcome(want) {
		short, _, _ := strings.Cut(outcome(got), " (")
		return plot.Faultf(s.Verb+" ends with "+short, "it ends with %s instead of %s", outcome(got), outcome(want))
	}
	defer r.deleteOrphanedCommits(ctx)
	return r.converge(ctx, "after "+s.Verb)
}

// converge compares the front with a new snapshot of the plain cluster. It retries only with real brokers, which finish some work after
// they have responded, such as dropping the offsets of a deleted topic.
func (r *run) converge(ctx context.Context, when string) error {
	return poll(ctx, func() error {
		if err := r.snapshotPlain(ctx); err != nil {
			return err
		}
		err := r.checkSame(ctx, when)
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

func (r *run) snapshotBrokers(ctx context.Context, ofNew bool) (v snapshot, err error) {
	c := &client{address: r.brokers(ofNew)}
	defer c.close()
	err = poll(ctx, func() error { // Retry, because Lockstep may be deleting a topic on this cluster.
		v, err = c.takeSnapshot(ctx)
		if err != nil {
			return fmt.Errorf("the brokers at %s don't show %w", c.address, err)
		}
		return nil
	})
	return v, err
}

func (r *run) snapshotPlain(ctx context.Context) error {
	v, err := r.plain.takeSnapshot(ctx)
	if err != nil {
		return fmt.Errorf("the plain cluster does not show %w", err)
	}
	r.snapshots = append(r.snapshots, timedSnapshot{v, time.Now()})
	return nil
}

func (r *run) snapshotFront(ctx context.Context, when string) (snapshot, error) {
	if err := r.pickAddress(ctx); err != nil {
		return snapshot{}, err
	}
	v, err := r.snapshotWaves(ctx)
	if err != nil {
		return v, plot.Faultf(when+": the front can't be read", "the front does not show %v", err)
	}
	return v, nil
}

// checkSame compares the front with the plain cluster's latest snapshot, without retries.
func (r *run) checkSame(ctx context.Context, when string) error {
	got, err := r.snapshotFront(ctx, when)
	if err != nil {
		return err
	}
	c := r.compareWith(r.withoutExemptOffsets(got), r.withoutExemptOffsets(r.expected()))
	if c.compareAll().kind == "" && r.front.address != r.Old {
		r.checkIDsAndEpochs(c)
	}
	return c.fault(when)
}

// checkAllWritable checks that each partition accepts writes from its wave's client.
func (r *run) checkAllWritable(ctx context.Context, when string) error {
	if err := r.pickAddress(ctx); err != nil || r.endReason != "" {
		return err
	}
	for name, t := range r.expected().topics {
		for i := range t.partitions {
			if err := r.ofTopic(name).front.tryWrite(ctx, name, i); err != nil {
				return plot.Faultf(when+": nobody can write a topic", "a write to %s-%d ends with %s", name, i, outcome(err))
			}
		}
	}
	return nil
}

func (r *run) compare(got snapshot) *comparison { return r.compareWith(got, r.expected()) }

func (r *run) compareWith(got, want snapshot) *comparison {
	return &comparison{got: got, want: want, appended: r.front.appended, onlyConfig: r.OnlyConfig, excuse: r.excuse}
}

// isCurrent reports whether a snapshot has a topic under the id that clients know. It returns false if the snapshot has a deleted topic of
// the same name instead.
func (r *run) isCurrent(v snapshot, topic string) bool {
	known, ok := r.lastShown[r.expected().topics[topic].id]
	return ok && known.id == v.topics[topic].id
}

// checkIDsAndEpochs checks what running clients rely on: a topic keeps its id, a new topic gets a new id, and no leader epoch falls.
func (r *run) checkIDsAndEpochs(c *comparison) {
	for name, got := range c.got.topics {
		id := c.want.topics[name].id
		before, known := r.lastShown[id]
		if known && before.id != got.id {
			c.addDifference("a topic's id changes", "topic %s has the id %x instead of %x", name, got.id, before.id)
			continue
		}
		for other := range maps.Keys(r.lastShown) {
			if other != id && r.lastShown[other].id == got.id {
				c.addDifference("a new topic has an old id", "topic %s has the id %x of a deleted topic", name, got.id)
			}
		}
		for i, was := range before.partitions {
			if now := got.partitions[i].epoch; now < was.epoch {
				c.addDifference("a leader epoch falls", "the leader epoch of %s-%d has fallen from %d to %d", name, i, was.epoch, now)
			}
		}
		if c.kind == "" {
			r.lastShown[id] = got
		}
	}
}
