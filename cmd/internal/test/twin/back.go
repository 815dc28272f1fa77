package twin

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// backAlone takes the way back without a peer, which carries only the groups' offsets. The clients stay if a gate names
// a topic that really differs on the old cluster. Otherwise they go back, whatever the gates warn of, and nobody must
// notice it.
func (r *run) backAlone(ctx context.Context) error {
	if err := r.mend(ctx); err != nil {
		return err
	}
	apart, err := r.changedHere(ctx)
	if err != nil {
		return err
	}
	var rep report
	if err := poll(ctx, func() error {
		var g gates
		out := r.processes[first].shell(ctx, r.switchLine()+" --check")
		if err := json.Unmarshal([]byte(out.stdout), &g); err != nil {
			return plot.Final(plot.Faultf("the check gives no answer", "%v", out))
		}
		if stay, err := r.heed(g, apart); stay || err != nil {
			return err
		}
		rep = r.trySwitch(ctx, r.switchLine())
		if rep.Outcome == "switched" {
			return nil
		}
		if r.strayed {
			r.excuse("the way back fails after an act at the old brokers")
			return nil
		}
		if g.Ready {
			return plot.Final(plot.Faultf("the check says ready, but the way back is refused", "%s", rep.Why))
		}
		return plot.Faultf("the way back stays refused", "%s", rep.Why)
	}); err != nil || r.over != "" {
		return err
	}
	switch {
	case rep.Outcome != "switched":
		return r.same(ctx, "after a switch that was given up")
	case r.strayed:
		r.over = "the clients are back on a cluster that was changed behind their backs"
		return nil
	}
	return r.arrived(ctx, rep)
}

// changedHere returns the wave's topics that its clients would find changed on the old cluster.
func (r *run) changedHere(ctx context.Context) (topics []string, _ error) {
	old, err := r.lookAtBrokers(ctx, false)
	if err != nil {
		return nil, err
	}
	for _, name := range union(old.topics, r.now().topics) {
		c := r.compare(old)
		c.topic(name)
		c.configs(name)
		if r.owns(name) && (c.kind != "" || !r.isCurrent(old, name)) {
			topics = append(topics, name)
		}
	}
	return topics, nil
}

// heed reports whether the gates give the clients a true reason to stay. A warning of one topic must not hide another
// that the way back would change. A refusal may, because the gates end at it.
func (r *run) heed(g gates, apart []string) (stay bool, _ error) {
	unnamed, reason := slices.Clone(apart), ""
	for _, one := range g.Gates {
		named := func(topic string) bool { return strings.Contains(one.Text, topic) }
		switch {
		case one.Level == "ok":
		case slices.ContainsFunc(apart, named):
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
	if g.Ready && !r.strayed && len(unnamed) > 0 {
		return false, plot.Faultf("no gate names a change that the way back would undo",
			"%s differs on the old cluster: %v", unnamed[0], g.Gates)
	}
	r.excuse("the clients don't go back without a peer, because gate `" + reason + "` names a topic that differs")
	return true, nil
}
