package twin

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// switchBackWithoutPeer switches back to an old cluster that has no Lockstep in front of it. Such a switch copies only the groups' offsets.
// The clients stay on the new cluster if a gate mentions a topic that really differs on the old cluster. Otherwise they move back despite
// any warnings, and must not notice the move.
func (r *run) switchBackWithoutPeer(ctx context.Context) error {
	if err := r.mend(ctx); err != nil {
		return err
	}
	differing, err := r.topicsDifferingOnOld(ctx)
	if err != nil {
		return err
	}
	var rep operator.SwitchReport
	if err := poll(ctx, func() error {
		var g operator.CheckResult
		out := r.processes[first].shell(ctx, r.switchLine()+" --check")
		if err := json.Unmarshal([]byte(out.Stdout), &g); err != nil {
			return plot.Final(plot.Faultf("the check gives no answer", "%v", out))
		}
		if stay, err := r.shouldStay(g, differing); stay || err != nil {
			return err
		}
		rep = r.trySwitch(ctx, r.switchLine())
		if rep.Outcome == "switched" {
			return nil
		}
		if r.unrepaired {
			r.excuse("the way back fails after an act at the old brokers")
			return nil
		}
		if g.Ready {
			return plot.Final(plot.Faultf("the check says ready, but the way back is refused", "%s", rep.Why))
		}
		return plot.Faultf("the way back stays refused", "%s", rep.Why)
	}); err != nil || r.endReason != "" {
		return err
	}
	switch {
	case rep.Outcome != "switched":
		return r.checkSame(ctx, "after a switch that was given up")
	case r.unrepaired:
		r.endReason = "the clients are back on a cluster that was changed behind their backs"
		return nil
	}
	return r.checkAfterSwitch(ctx, rep)
}

// topicsDifferingOnOld returns the current wave's topics that its clients would find changed on the old cluster.
func (r *run) topicsDifferingOnOld(ctx context.Context) (topics []string, _ error) {
	old, err := r.snapshotBrokers(ctx, false)
	if err != nil {
		return nil, err
	}
	for _, name := range union(old.topics, r.expected().topics) {
		c := r.compare(old)
		c.compareTopic(name)
		c.compareConfigs(name)
		if r.owns(name) && (c.kind != "" || !r.isCurrent(old, name)) {
			topics = append(topics, name)
		}
	}
	return topics, nil
}

// shouldStay reports whether a gate mentions one of the topics that really differ on the old cluster. If the gates only warn, they must
// mention every such topic, or shouldStay returns a fault. A refusal may mention just one topic, because no further gates are checked after
// a refusal.
func (r *run) shouldStay(g operator.CheckResult, differing []string) (stay bool, _ error) {
	unnamed, reason := slices.Clone(differing), ""
	for _, one := range g.Gates {
		named := func(topic string) bool { return strings.Contains(one.Text, topic) }
		switch {
		case one.Level == "ok":
		case slices.ContainsFunc(differing, named):
			r.Logf("the clients stay, because %s", one.Text)
			unnamed, reason = slices.DeleteFunc(unnamed, named), one.Name
		default:
			r.Logf("the clients don't stay for this: %s", one.Text)
			r.Count(plot.Events, "gate `"+one.Name+"` objects to the way back, and names no topic that differs", 1)
		}
	}
	if reason == "" {
		return false, nil
	}
	if g.Ready && !r.unrepaired && len(unnamed) > 0 {
		return false, plot.Faultf("no gate names a change that the way back would undo",
			"%s differs on the old cluster: %v", unnamed[0], g.Gates)
	}
	r.excuse("the clients don't go back without a peer, because gate `" + reason + "` names a topic that differs")
	return true, nil
}
