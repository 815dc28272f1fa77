package sim

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// stepFunc is a function that carries out one step of a simulation history, such as a fault or an operator's command.
type stepFunc func(*run, context.Context, plot.Step) error

// stepDef defines one kind of step in a simulation history: the form of its arguments, and the function that carries it out.
type stepDef struct {
	args string
	do   stepFunc
}

// errNothingToDo is returned by a step that had nothing to act on, such as the kill of an instance that is not installed.
var errNothingToDo = errors.New("nothing to do")

// verbs returns the steps that a history can have, by their verb. N is a time in milliseconds unless a comment says otherwise.
func verbs() map[string]stepDef {
	return map[string]stepDef{
		"wait": {"N", (*run).wait},
		"lull": {"N", (*run).lull}, // the producers pause until the topics are idle, and then for N more

		// These steps inject faults. A fault that doesn't end by itself lasts until a step such as "mend" ends it.
		"elect":    {"SITE", underLoad((*run).elect)},              // all leaders and coordinators move
		"crash":    {"SITE N", underLoad((*run).crash)},            // broker N dies between appending and responding
		"blackout": {"SITE", underLoad((*run).blackout)},           // all brokers die, and the instances keep running
		"kill":     {"INSTANCE", underLoad((*run).kill)},           // SIGKILL
		"freeze":   {"INSTANCE N", underLoad((*run).freeze)},       // SIGSTOP, and SIGCONT after N
		"evict":    {"INSTANCE", underLoad((*run).evict)},          // the running instance is removed from Lockstep's consumer group
		"restart":  {"INSTANCE", underLoad((*run).restart)},        // SIGTERM, and then a new process
		"slow":     {"PLACE PLACE N", underLoad((*run).breakLink)}, // each direction takes N longer
		"cut":      {"PLACE PLACE", underLoad((*run).breakLink)},
		"mute":     {"PLACE PLACE", underLoad((*run).breakLink)}, // cuts only the direction from the first place to the second
		"hang":     {"", underLoad((*run).hang)},                 // a producer dies in a transaction, which times out
		"fence":    {"PROTOCOL HEIR", (*run).fence},              // a producer hangs, and a successor takes its transactional id
		"haunt":    {"", (*run).haunt},                           // the fenced producer wakes up, and must be unable to commit
		"mend":     {"", (*run).mend},

		// These steps are the operator's actions and larger events.
		"settle": {"", (*run).settleAndCheck}, // ends the faults, and follows advice until the installation is ready
		"switch": {"", (*run).switchOver},
		// starts a switch whatever is broken; the next step follows N later
		"begin-switch": {"N", (*run).beginSwitch},
		// waits until that switch has decided, but has not failed the partitions over
		"pointed": {"", (*run).pointed},
		// A switch during which somebody changes a topic at the brokers, and one kind of request fails for N.
		"meddle": {"MOMENT ACT QUESTION N", (*run).meddle},
		// configures the waves; without this step, they exist from the start
		"divide": {"", (*run).divide},
		// each later switch moves this wave, or a wave that must move first
		"aim":            {"WAVE", (*run).aim},
		"move":           {"WAVE", (*run).move}, // like "aim", and then switches until the wave has moved
		"pause":          {"TOPIC", (*run).pause},
		"lose":           {"", underLoad((*run).lose)},  // the site in use dies, and the operator fails over
		"sever":          {"", underLoad((*run).lose)},  // like "lose", but only the link between the sites fails
		"collapse":       {"", underLoad((*run).lose)},  // like "lose", but only the brokers die
		"strand":         {"", (*run).strand},           // the site without clients dies
		"outlast":        {"", (*run).outlast},          // like "strand", but zero_loss holds writes for a minute
		"lift":           {"", (*run).lift},             // the operator lifts the hold of zero_loss
		"die":            {"SITE", (*run).die},          // a site dies, even in the middle of a switch
		"wipe":           {"", (*run).wipe},             // wipes the disks of a lost site
		"late":           {"", (*run).fetchLate},        // ends the faults, and appends diverged records before they are truncated
		"probe":          {"", (*run).probe},            // somebody writes to the cluster that the clients don't use
		"create":         {"N", (*run).create},          // ends the faults; a topic is created twice at the brokers, each time for N
		"empty":          {"", underLoad((*run).empty)}, // the old cluster comes back empty while the clients use it
		"drop-ledger":    {"", (*run).dropLedger},       // somebody deletes the new cluster's ledger, and the operator imports it
		"rebuild-ledger": {"", (*run).rebuildLedger},    // like "drop-ledger", but no instance is left to export the ledger
		"move-ledger":    {"N", (*run).moveLedger},      // the operator presses Ctrl-C after N, and runs the command again
		"detach":         {"", (*run).detach},
		"drill":          {"", (*run).drill},  // the drill must pass, and must not disturb the clients
		"verify":         {"", (*run).verify}, // must find both clusters equal while the clients write
	}
}

// underLoad wraps a step so that the producers speed up first, and the step hits requests that are in flight.
func underLoad(do stepFunc) stepFunc {
	return func(r *run, ctx context.Context, s plot.Step) error {
		r.workload.speedUp(150 * time.Millisecond)
		if !r.attemptPending {
			backoff.Sleep(ctx, 60*time.Millisecond)
		}
		return do(r, ctx, s)
	}
}

func millis(n int) time.Duration { return time.Duration(n) * time.Millisecond }

func (r *run) wait(ctx context.Context, s plot.Step) error {
	backoff.Sleep(ctx, millis(s.Number(0)))
	return nil
}

func (r *run) lull(ctx context.Context, s plot.Step) error {
	const idleAfter = 9 * time.Second // time for the last transaction to end, and for a checkpoint in the ledger
	r.workload.idleUntil.Store(time.Now().Add(idleAfter + millis(s.Number(0))).UnixNano())
	backoff.Sleep(ctx, idleAfter)
	return nil
}

func (r *run) elect(_ context.Context, s plot.Step) error {
	c := r.siteOf(s.Args[0]).cluster
	c.ShufflePartitionLeaders()
	c.RehashCoordinators()
	return nil
}

func (r *run) crash(_ context.Context, s plot.Step) error {
	if !r.siteOf(s.Args[0]).cluster.Crash(s.Number(1), 40*time.Millisecond) {
		return errNothingToDo
	}
	return nil
}

func (r *run) blackout(_ context.Context, s plot.Step) error {
	r.siteOf(s.Args[0]).cluster.Down()
	return nil
}

// running returns the instance that the step's first argument names, or nil if that instance is not running.
func (r *run) running(s plot.Step) *instance {
	if i := r.instances[s.Args[0]]; i != nil && i.running != nil {
		return i
	}
	return nil
}

func (r *run) kill(_ context.Context, s plot.Step) error {
	i := r.running(s)
	if i == nil {
		return errNothingToDo
	}
	i.kill()
	if i.site == r.new || r.Has("sites") {
		r.kills = append(r.kills, time.Now())
	}
	return nil
}

func (r *run) freeze(_ context.Context, s plot.Step) error {
	i := r.running(s)
	if i == nil || i.frozen() {
		return errNothingToDo
	}
	process, d := i.running, millis(s.Number(1))
	process.SetFrozen(true)
	if i.site == r.new || r.Has("sites") { // as after a kill, the instances that take over don't get what it has in memory
		r.kills = append(r.kills, time.Now())
	}
	i.resumeTimer = time.AfterFunc(d, func() { process.SetFrozen(false) })
	i.resumeAt = time.Now().Add(d)
	return nil
}

func (r *run) evict(ctx context.Context, s plot.Step) error {
	i := r.running(s)
	if i == nil {
		return errNothingToDo
	}
	cl := r.workload.client("auditor", kgo.SeedBrokers(i.site.cluster.Addrs()...))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	left, err := kadm.NewClient(cl).LeaveGroup(ctx, kadm.LeaveGroup(ledger.Group).InstanceIDs(i.name))
	if err != nil || !left.Ok() {
		return errNothingToDo
	}
	r.kills = append(r.kills, time.Now()) // as after a kill, the instances that take over don't get what it has in memory
	return nil
}

func (r *run) restart(_ context.Context, s plot.Step) error {
	i := r.running(s)
	if i == nil || i.frozen() {
		return errNothingToDo
	}
	// Lockstep's systemd unit allows this much time for a shutdown.
	if err := errors.Join(i.running.Stop(90*time.Second), i.running.Err()); err != nil {
		return plot.Faultf("an instance does not end in order", "%s: %v", i.name, err)
	}
	i.running = nil
	return r.startInstance(i)
}

func (r *run) breakLink(_ context.Context, s plot.Step) error {
	link := simnet.Link{Down: true}
	if s.Verb == "slow" {
		link = simnet.Link{Delay: millis(s.Number(2))}
	}
	r.w.Net.SetLink(s.Args[0], s.Args[1], link)
	if s.Verb != "mute" {
		r.w.Net.SetLink(s.Args[1], s.Args[0], link)
	}
	if r.old.lost || r.new.lost {
		r.disconnectSites()
	}
	return nil
}

// disconnectSites cuts the link between the sites in both directions.
func (r *run) disconnectSites() {
	r.w.Net.SetLink(oldSite, newSite, simnet.Link{Down: true})
	r.w.Net.SetLink(newSite, oldSite, simnet.Link{Down: true})
}

// mend ends all faults, and brings a lost site back.
func (r *run) mend(context.Context, plot.Step) (err error) {
	r.w.Net.ResetLinks()
	r.disturbances.mend()
	if r.Has("far") {
		r.w.Net.SetLink(oldSite, newSite, simnet.Link{Delay: 10 * time.Millisecond})
		r.w.Net.SetLink(newSite, oldSite, simnet.Link{Delay: 10 * time.Millisecond})
	}
	for _, s := range []*site{r.old, r.new} {
		s.cluster.Up()
		s.lost = false
		for _, i := range s.instances {
			err = errors.Join(err, r.startInstance(i))
		}
	}
	return err
}

func (r *run) wipe(ctx context.Context, _ plot.Step) error {
	left := r.other(r.inUse())
	if !left.lost {
		return errNothingToDo
	}
	for _, i := range left.instances {
		i.kill()
	}
	r.wipeDisks(ctx, left)
	return nil
}

// probePrefix is the prefix of the value of a record that was written to the cluster which the clients don't use.
const probePrefix = "probe "

func (r *run) probe(ctx context.Context, s plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	idle := r.other(r.inUse())
	if idle.activeInstance() == nil {
		return errNothingToDo
	}
	value := fmt.Sprint(probePrefix, r.step)
	if !r.workload.writeProbe(ctx, idle, value) || r.awaitsSalvage() || r.Has("sites") {
		return nil
	}
	// The peer begins to mirror into the old cluster's topics shortly after the first switch. Records that these topics have accepted in
	// between must then be available for export.
	r.acceptedProbes = append(r.acceptedProbes, value)
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	return r.restoreDiverged(ctx)
}
