package twin

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

const (
	// certificateLeft is the time that a renewed certificate has left. It is short, so that a life's sleeps reach its announcement.
	certificateLeft = 45 * day
	announcedAhead  = 30 * day
	// lastPortID is the highest broker id for which `lockstep init` reserves a port.
	lastPortID = 49
)

func (l *life) certificateIsOld() bool { return l.ca != nil && time.Until(l.expiry) < announcedAhead }

func (l *life) renew(_ context.Context, s plot.Step) error {
	if l.ca == nil {
		return l.skip(s, "the listeners have no certificate")
	}
	l.issue(certificateLeft)
	l.expectReadyIn(afterFault)
	return nil
}

// awaitTrouble waits until both instances report a problem. A serious one must keep the verdict from being ready.
func (l *life) awaitTrouble(ctx context.Context, kind string, serious bool) error {
	ctx, cancel := context.WithTimeout(ctx, afterFault)
	defer cancel()
	return poll(ctx, func() error {
		for _, at := range l.both() {
			v, err := l.verdict(ctx, at)
			switch {
			case err != nil:
				return err
			case serious && v.State == "ready":
				return plot.Faultf("clients can't write, and the verdict is ready", "%s", describe(at, v))
			case !slices.ContainsFunc(v.Troubles, func(t operator.Trouble) bool { return t.Kind == kind }):
				return plot.Faultf("the verdict lacks the problem "+kind, "%s", describe(at, v))
			}
		}
		return nil
	})
}

// checkAnnounced checks that the verdict warns of a certificate that expires within a month.
func (l *life) checkAnnounced(ctx context.Context) error {
	if !l.certificateIsOld() {
		return nil
	}
	l.Count(plot.Events, "a certificate's end is announced", 1)
	return l.awaitTrouble(ctx, "certificate", false)
}

// checkShutOut checks that a new client can't write, and that the verdict says so. Then it calls mend, and checks that all is well again.
func (l *life) checkShutOut(ctx context.Context, s plot.Step, mend func()) error {
	if err := l.awaitTrouble(ctx, "clients_shut_out", true); err != nil {
		return err
	}
	attempt, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if l.writeAs(attempt, "too late", frontAddress, l.newBatchSpec(lastingName(0), 0, 1)) == nil {
		return plot.Faultf("a false alarm: clients_shut_out", "a new client can write")
	}
	mend()
	l.expectReadyIn(afterFault)
	mended, cancel := context.WithDeadline(ctx, l.due)
	defer cancel()
	if err := poll(mended, func() error { return l.checkReady(ctx) }); err != nil {
		return err
	}
	for _, at := range l.both() {
		// The logs have rightly warned.
		if _, err := l.newLogLines(at); err != nil {
			return err
		}
	}
	return l.visit(ctx, s)
}

func (l *life) lapse(ctx context.Context, s plot.Step) error {
	if l.ca == nil {
		return l.skip(s, "the listeners have no certificate")
	}
	if err := l.look(ctx, s); err != nil {
		return err
	}
	l.issue(15 * time.Second)
	if err := l.checkAnnounced(ctx); err != nil {
		return err
	}
	time.Sleep(time.Until(l.expiry) + time.Second)
	return l.checkShutOut(ctx, s, func() { l.issue(certificateLeft) })
}

func (l *life) outgrow(ctx context.Context, s plot.Step) error {
	if err := l.look(ctx, s); err != nil {
		return err
	}
	l.used.cluster.Renumber(lastPortID - 1)
	if err := l.awaitTrouble(ctx, "ports", false); err != nil {
		return err
	}
	l.used.cluster.Renumber(lastPortID + 1)
	return l.checkShutOut(ctx, s, func() { l.used.cluster.Renumber(0) })
}
