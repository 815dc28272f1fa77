package twin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// follower returns the Lockstep that copies the cluster which the clients use, or nil.
func (r *run) follower() *process {
	switch {
	case !r.onNew:
		return r.processes[first]
	case r.Has(peer):
		return r.processes[peer]
	}
	return nil
}

// mend ends all stalls, brings a lost source back, and starts the processes that were killed.
func (r *run) mend(ctx context.Context) error {
	r.toOld.mend()
	r.toNew.mend()
	return r.up(ctx)
}

func (r *run) stall(context.Context, plot.Step) error {
	switch {
	case r.apart(): // each front needs both ledgers then
	case r.onNew:
		r.toNew.stall()
	case r.Has(sites) && r.switched: // the front would lose the ledger of its cluster, and the twin has no balancer to drop it
	default:
		r.toOld.stall()
	}
	return nil
}

func (r *run) kill(_ context.Context, s plot.Step) error { return r.processes[s.Args[0]].kill() }

func (r *run) restart(ctx context.Context, s plot.Step) error {
	p := r.processes[s.Args[0]]
	if err := p.end(func(c child) error { return errors.Join(c.Stop(r.Patience), c.Err()) }); err != nil {
		return plot.Faultf("a process does not end in order", "%s: %v", p.name, err)
	}
	if err := r.mend(ctx); err != nil {
		return err
	}
	return r.same(ctx, "after a restart")
}

func (r *run) addInstance(ctx context.Context, _ plot.Step) error {
	r.processes[second].wanted = true
	return r.mend(ctx)
}

// command gives a verb to the side that follows. It may be refused, but it must end.
func (r *run) command(ctx context.Context, s plot.Step) error {
	p := r.follower()
	if p == nil {
		return r.idle(s)
	}
	if r.apart() && s.Verb == "stop" {
		return r.idle(s) // A failover would give a topic to the clients of both clusters.
	}
	if err := r.mend(ctx); err != nil {
		return err
	}
	line := fmt.Sprintf("lockstep %s --topic %s", s.Verb, s.Args[0])
	out := r.operate(ctx, p, line)
	if out.code != 0 && out.code != 1 {
		return plot.Faultf(s.Verb+" does not end", "`%s` has the exit code %d:\n%v", line, out.code, out)
	}
	if _, already := r.stopped[s.Args[0]]; s.Verb == "stop" && !already {
		r.stopped[s.Args[0]] = r.now().topics[s.Args[0]].id
		if _, unseen := r.unseen[s.Args[0]]; unseen {
			r.stopped[s.Args[0]] = [16]byte{1} // the copy may be that of an earlier topic
		}
	}
	return r.same(ctx, "after "+s.Verb)
}

// undoStops takes back the stops of single topics. They were an operator's wish, so no message has to object to them.
// A switch's gate does object if the source still has the topic, and gatesFirst leaves such a topic to that advice.
func (r *run) undoStops(ctx context.Context, gatesFirst bool) {
	defer func(w *wave) { r.wave = w }(r.wave)
	for topic, id := range r.stopped {
		r.wave = r.ofTopic(topic)
		if id != r.now().topics[topic].id || !r.now().has(topic, 0) {
			c := &client{address: r.follower().addr(proxyPort)}
			if r.Has(sites) {
				c.address = r.brokers(!r.onNew)
			}
			r.Logf("deleting the stopped copy of %s ends with %s", topic, outcome(deleteTopic(topic)(ctx, c)))
			c.close()
		} else if gatesFirst {
			continue
		}
		if r.now().has(topic, 0) {
			r.operate(ctx, r.follower(), fmt.Sprintf("lockstep start --mirror %s --topic %s", r.name, topic))
		}
		delete(r.stopped, topic)
	}
}

// crashSwitch kills a process during a switch. The clients may end up on either side, but must not notice.
func (r *run) crashSwitch(ctx context.Context, s plot.Step) error {
	if r.onNew && !r.Has(peer) {
		return r.idle(s)
	}
	if err := r.mend(ctx); err != nil {
		return err
	}
	var wg sync.WaitGroup
	waiting, cancel := context.WithCancel(ctx)
	line := r.switchLine()
	wg.Go(func() { r.processes[first].shell(waiting, line) })
	backoff.Sleep(ctx, time.Duration(s.Number(1))*time.Millisecond)
	err := r.kill(ctx, s)
	if err == nil {
		err = r.up(ctx)
	}
	if s.Args[0] == first {
		cancel() // the command would ask the new process for a while, which can't tell more than it tells the next lines
	}
	wg.Wait()
	cancel()
	if err != nil {
		return err
	}
	var rep report
	if err := poll(ctx, func() error {
		err := r.processes[first].get(ctx, "/v1/switch?mirror="+r.name, &rep)
		switch {
		case errors.Is(err, plot.ErrNotFound):
			return nil
		case err == nil && rep.Outcome == "running":
			return plot.Faultf("a switch never ends", "it stays %s", rep.State)
		}
		return err
	}); err != nil {
		return err
	}
	r.Logf("the state is %s: %s", rep.State, rep.Why)
	onNew := rep.State == "POINTED"
	if r.Has(sites) { // a report there speaks of the cluster that its attempt was for
		var clusters struct {
			InUse string `json:"in_use"`
			Apart []string
		}
		if err := r.processes[first].get(ctx, "/v1/clusters", &clusters); err != nil {
			return err
		}
		onNew = (clusters.InUse == "new") != slices.Contains(clusters.Apart, r.name)
	}
	if onNew != r.onNew {
		return r.arrived(ctx, rep)
	}
	r.Count(plot.Events, "a crash keeps the clients where they are", 1)
	return r.same(ctx, "after a switch that was given up")
}

// noticed waits until a verdict has a trouble with a certain word, or until there is nothing left to notice.
func (r *run) noticed(ctx context.Context, p *process, s plot.Step, word string, mended func() bool) error {
	return poll(ctx, func() error {
		v, err := p.verdict(ctx)
		switch {
		case err != nil:
			return err
		case strings.Contains(fmt.Sprint(v.Troubles), word):
			return nil
		case mended != nil && mended():
			return nil // The fault is gone, so the verdict need not name it.
		}
		return plot.Faultf("the verdict is silent after "+s.Verb, "it says: %s %v", v.Text, v.Troubles)
	})
}

// spoilFile saves a configuration with a mistake, and the right one again when the verdict has named it.
func (r *run) spoilFile(ctx context.Context, s plot.Step) error {
	p := r.follower()
	if p == nil {
		return r.idle(s)
	}
	if err := r.mend(ctx); err != nil {
		return err
	}
	spoiled, word := p.config+"mirors: []\n", "mirors"
	if s.Verb == "misspell" {
		spoiled = strings.Replace(p.config, allTopics, `include: [".*", "paymnets"]`, 1)
		word = "paymnets"
	}
	if err := errors.Join(p.save(served, spoiled), p.child.Signal(syscall.SIGHUP)); err != nil {
		return err
	}
	if err := r.noticed(ctx, p, s, word, nil); err != nil {
		return err
	}
	return errors.Join(p.save(served, p.config), p.child.Signal(syscall.SIGHUP))
}

// spoilLedger lets retention loose on the new cluster's ledger.
func (r *run) spoilLedger(ctx context.Context, s plot.Step) error {
	const key = "cleanup.policy"
	if err := r.mend(ctx); err != nil {
		return err
	}
	c := &client{address: r.New}
	defer c.close()
	ledger := "__lockstep_ledger"
	if topics, err := c.topics(ctx); err != nil {
		return err
	} else if _, ok := topics[ledger]; !ok {
		ledger = "__mirror_state" // an earlier release's
	}
	// Lockstep may put it right before this client has seen its own change.
	brief, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r.Logf("it ends with %s", outcome(setConfig(ledger, key+"=delete")(brief, c)))
	if err := r.noticed(ctx, r.processes[first], s, key, func() bool {
		configs, err := c.configs(ctx, []string{ledger})
		return err == nil && configs[ledger][key].value == "compact"
	}); err != nil {
		return err
	}
	return r.restart(ctx, plot.NewStep("restart", first))
}
