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

type stepFunc func(*run, context.Context, plot.Step) error

type verb struct {
	args string
	do   stepFunc
}

// errIdle says that a step had nothing to act on, such as the kill of an instance that the setting lacks.
var errIdle = errors.New("nothing to do")

// verbs returns the steps that a history can have. N counts milliseconds unless a comment says otherwise.
func verbs() map[string]verb {
	return map[string]verb{
		"wait": {"N", (*run).wait},
		"lull": {"N", (*run).lull}, // the producers rest until the topics are quiet, and then for N more

		// These faults last until a step mends them.
		"elect":    {"SITE", stirred((*run).elect)},          // all leaders and coordinators move
		"crash":    {"SITE N", stirred((*run).crash)},        // broker N dies after appends and before their answers
		"blackout": {"SITE", stirred((*run).blackout)},       // all brokers die, and the instances live on
		"kill":     {"INSTANCE", stirred((*run).kill)},       // SIGKILL
		"freeze":   {"INSTANCE N", stirred((*run).freeze)},   // SIGSTOP, and SIGCONT after N
		"evict":    {"INSTANCE", stirred((*run).evict)},      // its group drops it although it lives
		"restart":  {"INSTANCE", stirred((*run).restart)},    // SIGTERM and a new start
		"slow":     {"PLACE PLACE N", stirred((*run).spoil)}, // each way takes N longer
		"cut":      {"PLACE PLACE", stirred((*run).spoil)},
		"mute":     {"PLACE PLACE", stirred((*run).spoil)}, // only the way from the first to the second is cut
		"hang":     {"", stirred((*run).hang)},             // a producer dies in a transaction, which times out
		"fence":    {"PROTOCOL HEIR", (*run).fence},        // a producer hangs, and a successor takes its transactional id
		"haunt":    {"", (*run).haunt},                     // that producer wakes up, and must get nothing committed
		"mend":     {"", (*run).mend},

		// The operator does these.
		"settle":         {"", (*run).rest}, // mends, and follows advice until all is well
		"switch":         {"", (*run).switchOver},
		"begin-switch":   {"N", (*run).beginSwitch},                // the next step comes N into the attempt, whatever is broken
		"pointed":        {"", (*run).pointed},                     // waits until that attempt has decided, and its stops are still to come
		"meddle":         {"MOMENT ACT QUESTION N", (*run).meddle}, // a switch in which somebody acts at the brokers, and questions fail for N
		"divide":         {"", (*run).divide},                      // names the waves, which a history without this step has from its start
		"aim":            {"WAVE", (*run).aim},                     // each later switch moves this wave, or one that has to go before it
		"move":           {"WAVE", (*run).move},                    // aims, and switches until the wave has moved
		"pause":          {"TOPIC", (*run).pause},
		"lose":           {"", stirred((*run).lose)},  // the site in use goes dark, and the operator fails over
		"sever":          {"", stirred((*run).lose)},  // the same, but it is only the link between the sites
		"collapse":       {"", stirred((*run).lose)},  // the same, but it is only the brokers, and the instances live on
		"strand":         {"", (*run).strand},         // the site without clients goes dark
		"outlast":        {"", (*run).outlast},        // the same for a minute, while zero_loss holds
		"lift":           {"", (*run).lift},           // the operator lifts the hold of zero_loss
		"die":            {"SITE", (*run).die},        // a site goes dark, also in the middle of a switch
		"wipe":           {"", (*run).wipe},           // a lost site will come back empty
		"late":           {"", (*run).fetchLate},      // mends, and appends late records before anything cuts them
		"probe":          {"", (*run).probe},          // somebody writes to the cluster that the clients don't use
		"create":         {"N", (*run).create},        // mends, and somebody makes a topic twice at the brokers; each lives for N
		"empty":          {"", stirred((*run).empty)}, // the old cluster comes back empty under its clients
		"drop-ledger":    {"", (*run).dropLedger},     // somebody deletes the new cluster's ledger, and the operator imports it
		"rebuild-ledger": {"", (*run).rebuildLedger},  // the same, but no instance is left to export it
		"move-ledger":    {"N", (*run).moveLedger},    // the operator presses Ctrl-C after N, and gives the command again
		"detach":         {"", (*run).detach},
		"drill":          {"", (*run).drill},  // it must pass, and leave the clients alone
		"verify":         {"", (*run).verify}, // it must find both sides equal while the clients write
	}
}

// stirred makes sure that a step meets requests that are under way.
func stirred(do stepFunc) stepFunc {
	return func(r *run, ctx context.Context, s plot.Step) error {
		r.crowd.hurry(150 * time.Millisecond)
		if !r.attempted {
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
	const quietAfter = 9 * time.Second // the last transaction, and a checkpoint
	r.crowd.resting.Store(time.Now().Add(quietAfter + millis(s.Number(0))).UnixNano())
	backoff.Sleep(ctx, quietAfter)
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
		return errIdle
	}
	return nil
}

func (r *run) blackout(_ context.Context, s plot.Step) error {
	r.siteOf(s.Args[0]).cluster.Down()
	return nil
}

// running returns the instance that a step names, or nil if that doesn't run.
func (r *run) running(s plot.Step) *instance {
	if i := r.instances[s.Args[0]]; i != nil && i.running != nil {
		return i
	}
	return nil
}

func (r *run) kill(_ context.Context, s plot.Step) error {
	i := r.running(s)
	if i == nil {
		return errIdle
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
		return errIdle
	}
	process, d := i.running, millis(s.Number(1))
	process.SetFrozen(true)
	if i.site == r.new || r.Has("sites") { // its successors get as little of its memory as after a kill
		r.kills = append(r.kills, time.Now())
	}
	i.thaw = time.AfterFunc(d, func() { process.SetFrozen(false) })
	i.thawAt = time.Now().Add(d)
	return nil
}

func (r *run) evict(ctx context.Context, s plot.Step) error {
	i := r.running(s)
	if i == nil {
		return errIdle
	}
	cl := r.crowd.client("auditor", kgo.SeedBrokers(i.site.cluster.Addrs()...))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	left, err := kadm.NewClient(cl).LeaveGroup(ctx, kadm.LeaveGroup(ledger.Group).InstanceIDs(i.name))
	if err != nil || !left.Ok() {
		return errIdle
	}
	r.kills = append(r.kills, time.Now()) // its successors get as little of its memory as after a kill
	return nil
}

func (r *run) restart(_ context.Context, s plot.Step) error {
	i := r.running(s)
	if i == nil || i.frozen() {
		return errIdle
	}
	// systemd's unit allows this long.
	if err := errors.Join(i.running.Stop(90*time.Second), i.running.Err()); err != nil {
		return plot.Faultf("an instance does not end in order", "%s: %v", i.name, err)
	}
	i.running = nil
	return r.start(i)
}

func (r *run) spoil(_ context.Context, s plot.Step) error {
	link := simnet.Link{Cut: true}
	if s.Verb == "slow" {
		link = simnet.Link{Delay: millis(s.Number(2))}
	}
	r.w.Net.SetLink(s.Args[0], s.Args[1], link)
	if s.Verb != "mute" {
		r.w.Net.SetLink(s.Args[1], s.Args[0], link)
	}
	if r.old.lost || r.new.lost {
		r.cutOff()
	}
	return nil
}

// cutOff cuts the links between the sites.
func (r *run) cutOff() {
	r.w.Net.SetLink(oldSite, newSite, simnet.Link{Cut: true})
	r.w.Net.SetLink(newSite, oldSite, simnet.Link{Cut: true})
}

// mend ends all faults, and brings a lost site back.
func (r *run) mend(context.Context, plot.Step) (err error) {
	r.w.Net.Mend()
	r.weather.mend()
	if r.Has("far") {
		r.w.Net.SetLink(oldSite, newSite, simnet.Link{Delay: 10 * time.Millisecond})
		r.w.Net.SetLink(newSite, oldSite, simnet.Link{Delay: 10 * time.Millisecond})
	}
	for _, s := range []*site{r.old, r.new} {
		s.cluster.Up()
		s.lost = false
		for _, i := range s.instances {
			err = errors.Join(err, r.start(i))
		}
	}
	return err
}

func (r *run) wipe(ctx context.Context, _ plot.Step) error {
	left := r.other(r.inUse())
	if !left.lost {
		return errIdle
	}
	for _, i := range left.instances {
		i.kill()
	}
	r.wipeDisks(ctx, left)
	return nil
}

// strayPrefix begins the value of a record that was written to the cluster which the clients don't use.
const strayPrefix = "probe "

func (r *run) probe(ctx context.Context, s plot.Step) error {
	if err := r.awaitAttempt(ctx); err != nil {
		return err
	}
	idle := r.other(r.inUse())
	if idle.awake() == nil {
		return errIdle
	}
	value := fmt.Sprint(strayPrefix, r.step)
	if !r.crowd.probe(ctx, idle, value) || r.unsalvaged() || r.Has("sites") {
		return nil
	}
	// A peer takes the originals over a moment after the first switch. It must then hand out what they have got since.
	r.strays = append(r.strays, value)
	if err := r.settle(ctx, s); err != nil {
		return err
	}
	return r.fetchBack(ctx)
}
