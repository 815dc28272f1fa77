package twin

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// rebalanceTime is a little more than the default of instance.session_timeout.
const rebalanceTime = 12 * time.Second

func (l *life) restart(ctx context.Context, s plot.Step) error {
	return l.startAgain(ctx, s, afterFault, func(at *site) error { return l.stop(at) })
}

func (l *life) kill(ctx context.Context, s plot.Step) error {
	return l.startAgain(ctx, s, afterFault, l.crash)
}

func (l *life) replace(ctx context.Context, s plot.Step) error {
	return l.startAgain(ctx, s, afterReplacement, func(at *site) error {
		at.replaced++
		l.replacedAt = time.Now()
		return l.crash(at)
	})
}

// startAgain ends the instance that a step names, and starts another one. The verdict must be ready within limit.
func (l *life) startAgain(ctx context.Context, s plot.Step, limit time.Duration, end func(*site) error) error {
	if err := l.dawn(ctx); err != nil {
		return err
	}
	// The successor of a replaced instance waits in JoinGroup until that instance's session has ended. If the successor died meanwhile,
	// kfake would never end its session, unlike a broker.
	if err := l.watchUntil(ctx, l.replacedAt.Add(rebalanceTime)); err != nil {
		return err
	}
	at := l.side(s.Args[0])
	if err := end(at); err != nil {
		return err
	}
	l.interruptedAt = time.Now()
	defer l.expectReadyIn(limit)
	return l.start(ctx, at)
}

func (l *life) dusk(context.Context, plot.Step) error {
	err := l.stop(l.copy)
	l.copy.cluster.Down()
	l.night = true
	return err
}

// dawn brings the site with the copy back, if it is down.
func (l *life) dawn(ctx context.Context) error {
	if !l.night {
		return nil
	}
	l.night = false
	l.copy.cluster.Up()
	defer l.expectReadyIn(afterNight)
	return l.start(ctx, l.copy)
}

// sleepOf returns how long a step lets the clock jump.
func sleepOf(s plot.Step) time.Duration {
	switch s.Verb {
	case "weigh", "wipe":
		return overAWeek
	case "sleep":
		// The grammar has checked the text.
		if days, ok := strings.CutSuffix(s.Args[0], "d"); ok {
			n, _ := strconv.Atoi(days)
			return time.Duration(n) * day
		}
		d, _ := time.ParseDuration(s.Args[0])
		return d
	}
	return 0
}

// sleep lets time pass without instances, because each second of a running instance costs milliseconds.
// The copy catches up first, because records that expire before any instance has run would really be missing.
func (l *life) sleep(ctx context.Context, s plot.Step) error {
	if err := l.look(ctx, s); err != nil {
		return err
	}
	if err := l.jump(ctx, sleepOf(s)); err != nil {
		return err
	}
	if err := l.expireOffsets(ctx); err != nil {
		return err
	}
	l.copy.cluster.ExpireOffsets()
	if err := l.start(ctx, l.both()...); err != nil {
		return err
	}
	l.expectReadyIn(afterNight)
	if err := l.followRemovals(ctx); err != nil {
		return err
	}
	return l.checkRecoverable(ctx, time.Time{})
}

// jump shuts both instances down, and lets the clock advance. The brokers apply their retention meanwhile.
func (l *life) jump(ctx context.Context, d time.Duration) error {
	if l.ca != nil && time.Until(l.expiry) < d+day {
		// The last look has seen the announcement, so a person has renewed the certificate.
		l.issue(certificateLeft)
	}
	if err := l.stop(l.both()...); err != nil {
		return err
	}
	time.Sleep(d)
	l.slept += d
	for _, at := range l.both() {
		at.cluster.Sweep()
		at.cluster.CompactLogs()
	}
	return ctx.Err()
}
