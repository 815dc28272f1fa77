package twin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// These are the times after an event by which the verdict must be ready without a warning, and the copy complete.
const (
	afterFront = 5 * time.Second
	// afterDirect is the default metadata_refresh, and the time to follow what it finds.
	afterDirect = time.Minute + afterFront
	// afterFault covers an election, and the session timeout of a killed instance.
	afterFault = 30 * time.Second
	// afterNight counts from the moment at which the instances are ready again.
	afterNight = 30 * time.Second
	// afterReplacement covers the time for which the other instances wait for one that was killed.
	afterReplacement = 2 * time.Minute
)

// passes reports whether a kind of problem may show for a moment after an ordinary event. Any other kind is a false alarm at once.
func passes(kind string) bool {
	return slices.Contains([]string{
		"behind", "waiting", "unmeasured", "groups", "site", "source_error", "destination_error", "instance_gone", "ledger", "front",
		"topic_deleted", // while the copy of a deleted topic makes way for a new topic
	}, kind)
}

// expectReadyIn records an event, after which the verdict has the given time to be ready again.
func (l *life) expectReadyIn(limit time.Duration) {
	l.changedAt = time.Now()
	if due := l.changedAt.Add(limit); due.After(l.due) {
		l.due = due
	}
}

// troublesAt returns an instance's verdict, without the problems that are rightly announced.
func (l *life) troublesAt(ctx context.Context, at *site) (operator.Verdict, error) {
	v, err := l.verdict(ctx, at)
	if err != nil {
		return v, plot.Faultf("there is no verdict", "at %s: %v", at.name, err)
	}
	// A renewal takes a moment to be noticed. checkReady demands that the warning ends.
	v.Troubles = slices.DeleteFunc(v.Troubles, func(t operator.Trouble) bool {
		return t.Kind == "certificate" && !t.Blocks && l.certificateIsOld()
	})
	return v, nil
}

func describe(at *site, v operator.Verdict) string {
	lines := []string{fmt.Sprintf("at %s: %s", at.name, v.Text)}
	for _, t := range v.Troubles {
		lines = append(lines, fmt.Sprintf("(%s) %s %v", t.Kind, t.Message(), t.Where))
	}
	return strings.Join(lines, "\n")
}

// checkNoAlarm checks that no running instance reports a problem that would call for a person.
func (l *life) checkNoAlarm(ctx context.Context) error {
	l.readAt = time.Now()
	for _, at := range l.both() {
		if at.instance == nil {
			continue
		}
		v, err := l.troublesAt(ctx, at)
		if err != nil {
			return err
		}
		for _, t := range v.Troubles {
			l.Count("passing problems", t.Kind, 1)
			renewed := t.Kind == "certificate" && !t.Blocks
			if !passes(t.Kind) && !renewed {
				return plot.Faultf("a false alarm: "+t.Kind, "%s", describe(at, v))
			}
		}
	}
	return nil
}

// checkReady checks that both instances are ready to fail over, without a warning.
func (l *life) checkReady(ctx context.Context) error {
	for _, at := range l.both() {
		v, err := l.troublesAt(ctx, at)
		switch {
		case err != nil:
			return err
		case len(v.Troubles) > 0:
			return plot.Faultf("a problem stays: "+v.Troubles[0].Kind, "%s", describe(at, v))
		case v.State != "ready":
			return plot.Faultf("the verdict stays "+v.State, "%s", describe(at, v))
		}
	}
	return nil
}

func (l *life) wait(ctx context.Context, s plot.Step) error {
	return l.watchUntil(ctx, time.Now().Add(time.Duration(s.Number(0))*time.Second))
}

// watchUntil lets time pass, and checks each second that there is no alarm.
func (l *life) watchUntil(ctx context.Context, end time.Time) error {
	for time.Now().Before(end) {
		time.Sleep(min(time.Until(end), time.Second))
		if err := l.checkNoAlarm(ctx); err != nil {
			return err
		}
	}
	return nil
}

// look checks that the standby is ready in time, that the verdict is true, and that the clients see what the plain cluster has.
//
// It always waits for the 5 s that a change through a front may take, so that it doesn't judge a verdict from before that change. After
// other events it goes on as soon as all is well.
func (l *life) look(ctx context.Context, _ plot.Step) error {
	if err := l.dawn(ctx); err != nil {
		return err
	}
	if err := l.watchUntil(ctx, l.changedAt.Add(afterFront)); err != nil {
		return err
	}
	if l.due.After(time.Now()) {
		l.Count("looks", "with more time, for an event past the fronts", 1)
	} else {
		l.Count("looks", "5 s after a change through a front", 1)
	}
	for {
		late := !time.Now().Before(l.due)
		err := l.checkReady(ctx)
		if err == nil {
			err = l.checkCopy(ctx)
		}
		if err == nil {
			break
		}
		if late {
			return err
		}
		if err := l.watchUntil(ctx, time.Now().Add(min(time.Until(l.due), 2*time.Second))); err != nil {
			return err
		}
	}
	l.lookedAt = time.Now()
	// All other events have been followed, so none of them excuses a later delay.
	l.due = slices.MaxFunc([]time.Time{l.lookedAt, l.replacedAt.Add(afterReplacement)}, time.Time.Compare)
	l.committedSinceLook = map[string]bool{}
	clear(l.shortestRetention)
	var err error
	l.settled, err = l.checkFront(ctx, "after a look")
	if err != nil {
		return err
	}
	return cmp.Or(l.checkAnnounced(ctx), l.checkLogs())
}
