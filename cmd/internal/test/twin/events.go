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

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// mirroringProcess returns the Lockstep process that copies from the cluster which the current wave's clients use. It returns nil if no
// process does.
func (r *run) mirroringProcess() *process {
	switch {
	case !r.onNew:
		return r.processes[first]
	case r.Has(peer):
		return r.processes[peer]
	}
	return nil
}

// mend ends all stalls of the links, reconnects a lost source, and starts the processes that were killed.
func (r *run) mend(ctx context.Context) error {
	r.toOld.mend()
	r.toNew.mend()
	return r.up(ctx)
}

func (r *run) stall(context.Context, plot.Step) error {
	switch {
	case r.isSplit(): // While waves are on different clusters, each front needs both ledgers, so nothing is stalled.
	case r.onNew:
		r.toNew.stall()
	case r.Has(sites) && r.switched:
		// A stall would cut the front off from its cluster's ledger, and this test has no load balancer that would then drop the front.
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
	return r.checkSame(ctx, "after a restart")
}

func (r *run) addInstance(ctx context.Context, _ plot.Step) error {
	r.processes[second].wanted = true
	return r.mend(ctx)
}

// command runs the step's command (pause, resume, stop or start) for one topic, at the process that mirrors the topic. The command may be
// refused, but it must end with exit code 0 or 1.
func (r *run) command(ctx context.Context, s plot.Step) error {
	p := r.mirroringProcess()
	if p == nil {
		return r.skip(s)
	}
	if r.isSplit() && s.Verb == "stop" {
		return r.skip(s) // A failover would let the clients of both clusters write to the topic.
	}
	if err := r.mend(ctx); err != nil {
		return err
	}
	line := fmt.Sprintf("lockstep %s --topic %s", s.Verb, s.Args[0])
	out := r.runCommand(ctx, p, line)
	if out.Code != 0 && out.Code != 1 {
		return plot.Faultf(s.Verb+" does not end", "`%s` has the exit code %d:\n%v", line, out.Code, out)
	}
	if _, already := r.failedOver[s.Args[0]]; s.Verb == "stop" && !already {
		r.failedOver[s.Args[0]] = r.expected().topics[s.Args[0]].id
		if _, unseen := r.unseen[s.Args[0]]; unseen {
			// Store an id that matches no topic, because the copy may belong to a deleted topic of the same name.
			r.failedOver[s.Args[0]] = [16]byte{1}
		}
	}
	return r.checkSame(ctx, "after "+s.Verb)
}

// undoFailovers reverses the failovers of single topics that earlier steps have made. The operator wanted these failovers, so Lockstep need
// not suggest reversing them. A switch's gate does suggest it if the source still has the topic. With leaveToGates, undoFailovers skips
// such a topic, so that the gate's advice is tested.
func (r *run) undoFailovers(ctx context.Context, leaveToGates bool) {
	defer func(w *wave) { r.wave = w }(r.wave)
	for topic, id := range r.failedOver {
		r.wave = r.ofTopic(topic)
		if id != r.expected().topics[topic].id || !r.expected().has(topic, 0) {
			c := &client{address: r.mirroringProcess().addr(proxyPort)}
			if r.Has(sites) {
				c.address = r.brokers(!r.onNew)
			}
			r.Logf("deleting the stopped copy of %s ends with %s", topic, outcome(deleteTopic(topic)(ctx, c)))
			c.close()
		} else if leaveToGates {
			continue
		}
		if r.expected().has(topic, 0) {
			r.runCommand(ctx, r.mirroringProcess(), fmt.Sprintf("lockstep start --mirror %s --topic %s", r.name, topic))
		}
		delete(r.failedOver, topic)
	}
}

// crashSwitch kills a process during a switch. The clients may end up on either cluster, but must not notice any difference.
func (r *run) crashSwitch(ctx context.Context, s plot.Step) error {
	if r.onNew && !r.Has(peer) {
		return r.skip(s)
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
		// End the command. It would keep querying the restarted process for a while, and could learn no more than the code below does.
		cancel()
	}
	wg.Wait()
	cancel()
	if err != nil {
		return err
	}
	var rep operator.SwitchReport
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
	if r.Has(sites) {
		// With two sites, a report's state refers to the cluster that was the target of that switch, so query which cluster is in use.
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
		return r.checkAfterSwitch(ctx, rep)
	}
	r.Count(plot.Events, "a crash keeps the clients where they are", 1)
	return r.checkSame(ctx, "after a switch that was given up")
}

// awaitTrouble waits until the verdict of p lists a problem that contains word. If resolved is not nil, the wait also ends when resolved
// returns true.
func (r *run) awaitTrouble(ctx context.Context, p *process, s plot.Step, word string, resolved func() bool) error {
	return poll(ctx, func() error {
		v, err := p.verdict(ctx)
		switch {
		case err != nil:
			return err
		case strings.Contains(fmt.Sprint(v.Troubles), word):
			return nil
		case resolved != nil && resolved():
			return nil // The problem is gone, so the verdict need not list it.
		}
		return plot.Faultf("the verdict is silent after "+s.Verb, "it says: %s %v", v.Text, v.Troubles)
	})
}

// breakFile saves a configuration file with a mistake, and waits until the verdict reports the mistake. It then restores the correct file.
func (r *run) breakFile(ctx context.Context, s plot.Step) error {
	p := r.mirroringProcess()
	if p == nil {
		return r.skip(s)
	}
	if err := r.mend(ctx); err != nil {
		return err
	}
	spoiled, word := p.config+"mirors: []\n", "mirors"
	if s.Verb == "misspell" {
		spoiled = strings.Replace(p.config, allTopics, `include: [".*", "paymnets"]`, 1)
		word = "paymnets"
	}
	if err := errors.Join(p.save(servedFile, spoiled), p.child.Signal(syscall.SIGHUP)); err != nil {
		return err
	}
	if err := r.awaitTrouble(ctx, p, s, word, nil); err != nil {
		return err
	}
	return errors.Join(p.save(servedFile, p.config), p.child.Signal(syscall.SIGHUP))
}

// spoilLedger sets cleanup.policy=delete on the new cluster's ledger, so that retention could delete ledger entries. Lockstep must report
// or correct the change.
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
		ledger = "__mirror_state" // the ledger's name in an earlier release
	}
	// Use a short timeout, because Lockstep may undo the change before this client has seen it.
	brief, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r.Logf("it ends with %s", outcome(setConfig(ledger, key+"=delete")(brief, c)))
	if err := r.awaitTrouble(ctx, r.processes[first], s, key, func() bool {
		configs, err := c.configs(ctx, []string{ledger})
		return err == nil && configs[ledger][key].value == "compact"
	}); err != nil {
		return err
	}
	return r.restart(ctx, plot.NewStep("restart", first))
}
