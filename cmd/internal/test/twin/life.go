package twin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

const (
	day = 24 * time.Hour
	// stepPatience limits each step, apart from the time that the step sleeps.
	stepPatience = 30 * time.Minute
	// lastingItems is the number of topics, ACLs and quotas that no step deletes. Without them, a single deletion could be most of what the
	// source has, which is a disaster and no ordinary event.
	lastingItems = 4
	// diaryLines is how much of a failed life's diary is printed.
	diaryLines = 80
)

// life is the state of one test run in which a standby goes through ordinary events without an operator. It holds the two sites, the plain
// cluster that gets the same events, and what the checks must remember between steps.
type life struct {
	plot.History
	plot.RunLog
	*standbySites
	label string // the label of the life's goroutines
	step  int

	plainCluster *world.Cluster
	plain, front *client

	// due is the time from which the verdict must be ready, given the events so far.
	due time.Time
	// replacedAt is when an instance was last replaced. Its absence shows only when its lease has ended.
	replacedAt time.Time
	// changedAt is the time of the last step that was no check. readAt is when the verdicts were last read.
	changedAt, readAt time.Time
	// settled is the plain cluster at the last time at which the copy was found complete.
	settled  snapshot
	lookedAt time.Time
	// committedSinceLook holds the groups that have committed since then.
	committedSinceLook map[string]bool
	// acknowledged holds the time at which each batch was acknowledged, by the batch's label.
	acknowledged map[string]time.Time
	// removableBelow holds, for the partitions of the plain cluster, the offset below which records have been expired at some time.
	removableBelow map[partitionID]int64
	// shortestRetention holds each topic's shortest retention since the last look. The copy may have any of them.
	shortestRetention map[[16]byte]time.Duration
	retentionSetAt    map[string]time.Time // by topic
	// interruptedAt is when the copy last got a new leader or instance. Its newest batches may be hidden until it has written them again.
	interruptedAt time.Time
	deleted       []deletedTopic
	firstWeight   weight // nil before the first step "weigh"
	ended         bool   // a disaster has ended the life
}

func newLife(w *world.World, h plot.History, dir, label string) *life {
	l := &life{
		History:           h,
		label:             label,
		standbySites:      newStandbySites(w, dir, h.Has(withTLS)),
		plainCluster:      w.Cluster(lifeCluster("plain", "127.0.3.1")),
		front:             &client{address: frontAddress},
		acknowledged:      map[string]time.Time{},
		removableBelow:    map[partitionID]int64{},
		shortestRetention: map[[16]byte]time.Duration{},
		retentionSetAt:    map[string]time.Time{},
	}
	l.plain = &client{address: l.plainCluster.Addr(0)}
	return l
}

// lifeStep defines one kind of step of a life: the form of its arguments, and the function that carries it out.
type lifeStep struct {
	args string
	do   func(*life, context.Context, plot.Step) error
}

// lifeVerbs returns the steps that a life can have. A SIDE is the site whose cluster is in use, or the one with the copy.
func lifeVerbs() map[string]lifeStep {
	const place = "TOPIC PARTITION"
	all := map[string]lifeStep{
		// Clients perform these steps through a front.
		"write":         {place + " N", (*life).write},
		"transact":      {place + " N", (*life).write},
		"abort":         {place + " N", (*life).write},
		"transact-once": {place + " N", (*life).write},             // with a transactional id that is never used again
		"commit":        {"GROUP " + place + " N", (*life).commit}, // commits the offset N above the log start offset
		"visit":         {"", (*life).visit},                       // a client with new names writes, commits and never returns

		// The brokers do these by themselves.
		"sweep":    {"SIDE", (*life).sweep}, // applies the retention
		"expire":   {"N", (*life).expire},   // the offsets of N groups expire
		"elect":    {"SIDE", (*life).elect},
		"renumber": {"SIDE N", (*life).renumber}, // the broker gets the id N

		// These steps happen to Lockstep's machines.
		"restart": {"SIDE", (*life).restart},
		"kill":    {"SIDE", (*life).kill},
		"replace": {"SIDE", (*life).replace}, // like kill, but the successor has another id
		"renew":   {"", (*life).renew},
		"dusk":    {"", (*life).dusk}, // the site with the copy goes down, until a step needs it
		"sleep":   {"TIME", (*life).sleep},
		"switch":  {"", (*life).switchOver},

		// These steps check.
		"wait":    {"N", (*life).wait}, // N seconds pass, in which no alarm may come
		"look":    {"", (*life).look},
		"weigh":   {"", (*life).weigh},
		"lapse":   {"", (*life).lapse},   // the listeners' certificate expires
		"outgrow": {"", (*life).outgrow}, // the broker ids run beyond the ports
		"lose":    {"", (*life).lose},    // the site in use is lost, which ends the life
		"wipe":    {"", (*life).wipe},    // the cluster in use comes back empty, which ends the life
	}
	// Administrators perform these steps through a front. With the prefix "direct-", they go to the brokers of the cluster in use.
	for name, s := range map[string]lifeStep{
		"create":       {"TOPIC N", (*life).create},
		"autocreate":   {"TOPIC", (*life).create},
		"grow":         {"TOPIC", (*life).grow},
		"delete":       {"TOPIC", (*life).deleteTopic},
		"config":       {"TOPIC KEY=VALUE", (*life).configure},
		"trim":         {place + " N", (*life).trim},
		"delete-group": {"GROUP", (*life).deleteGroup},
		"allow":        {"USER", (*life).changeRight},
		"revoke":       {"USER", (*life).changeRight},
		"quota":        {"USER N", (*life).changeRight}, // N is in MB/s, and 0 removes the quota
	} {
		all[name] = s
		all[directPrefix+name] = s
	}
	return all
}

// play runs the life, and returns any fault in the outcome instead of failing the test.
func (l *life) play() plot.Outcome {
	defer l.plain.close()
	defer l.front.close()
	err := l.playSteps(network.With(l.w.Context(), l.clients))
	o := l.Outcome(l.step, err)
	if o.Fault != nil {
		o.Fault.Diary = o.Fault.Diary[max(len(o.Fault.Diary)-diaryLines, 0):]
	}
	return o
}

func (l *life) playSteps(ctx context.Context) error {
	if err := l.playStep(ctx, (*life).begin, plot.Step{}); err != nil {
		return err
	}
	all := lifeVerbs()
	for _, s := range l.Steps {
		l.step++
		l.Logf("%d. %v", l.step, s)
		l.Count(plot.Steps, s.Verb, 1)
		if err := l.playStep(ctx, all[s.Verb].do, s); err != nil || l.ended {
			return err
		}
	}
	return l.playStep(ctx, (*life).look, plot.Step{})
}

func (l *life) playStep(ctx context.Context, do func(*life, context.Context, plot.Step) error, s plot.Step) error {
	// A step that sleeps needs a limit of its own afterwards.
	ctx, cancel := context.WithTimeout(ctx, stepPatience+sleepOf(s))
	defer cancel()
	began, slept := time.Now(), l.slept
	err := do(l, ctx, s)
	awake := time.Since(began) - (l.slept - slept)
	l.Count("milliseconds in which Lockstep runs", cmp.Or(s.Verb, "the beginning and the end"), int(awake.Milliseconds()))
	if err == nil && !l.ended && time.Since(l.readAt) >= time.Second {
		err = l.checkNoAlarm(ctx)
	}
	return errors.Join(l.checkAlive(), err)
}

func lastingName(n int) string { return fmt.Sprint("lasting", n) }

// begin fills the primary with what lasts, writes the file, and starts both sites.
func (l *life) begin(ctx context.Context, s plot.Step) error {
	brokers := &client{address: l.used.cluster.Addr(0)}
	defer brokers.close()
	for n := range lastingItems {
		actions := []action{createTopic(lastingName(n), 1)}
		if l.Has(withACLs) {
			actions = append(actions, setACL(lastingName(n), true), setQuota(lastingName(n), 1))
		}
		for _, a := range actions {
			if err := errors.Join(a(ctx, l.plain), a(ctx, brokers)); err != nil {
				return err
			}
		}
	}
	if err := l.install(ctx); err != nil {
		return err
	}
	l.expectReadyIn(afterNight)
	return l.look(ctx, s)
}

// skip counts a step that is left out, with the reason.
func (l *life) skip(s plot.Step, why string) error {
	l.Logf("left out: %s", why)
	l.Count(plot.Events, s.Verb+" is left out, because "+why, 1)
	return nil
}
