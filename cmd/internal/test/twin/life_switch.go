package twin

import (
	"context"
	"encoding/json"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// afterSwitch is the time in which the cluster that the clients have left must become a ready copy.
const afterSwitch = 10 * time.Second

// trySwitch moves the clients to the copy.
func (l *life) trySwitch(ctx context.Context, flags string) (rep operator.SwitchReport, _ error) {
	out := l.shell(ctx, l.copy, "lockstep switch --json --to "+l.copy.name+flags)
	if json.Unmarshal([]byte(out.Stdout), &rep) != nil {
		rep.Why = out.OneLine()
	}
	l.Logf("%s", rep.Summary())
	if rep.Outcome != "switched" {
		return rep, plot.Faultf("a switch fails", "%s\n%v", rep.Why, out)
	}
	l.used, l.copy = l.copy, l.used
	return rep, nil
}

// switchOver makes a planned switch, whatever is under way. Only until the verdict is due may the switch be refused.
func (l *life) switchOver(ctx context.Context, s plot.Step) error {
	if err := l.dawn(ctx); err != nil {
		return err
	}
	early := time.Now().Before(l.due)
	rep, err := l.trySwitch(ctx, "")
	if err != nil && early {
		l.Count(plot.Excuses, "a switch is refused just after an event", 1)
		if err := l.watchUntil(ctx, time.Now().Add(afterFront)); err != nil {
			return err
		}
		if err := l.look(ctx, s); err != nil {
			return err
		}
		rep, err = l.trySwitch(ctx, "")
	}
	if err != nil {
		return err
	}
	l.expectReadyIn(afterSwitch)
	if len(rep.Warnings) > 0 {
		return plot.Faultf("a switch warns", "%s", strings.Join(rep.Warnings, "\n"))
	}
	_, err = l.checkFront(ctx, "after a switch")
	return err
}
