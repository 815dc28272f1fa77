package brokerlogin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

const (
	loginPatience = 2 * time.Second // a login that isn't accepted by then counts as refused
	loginMinWait  = time.Second
	loginMaxWait  = 30 * time.Second
	loginsAtOnce  = 8 // concurrent logins while the credentials are known to be good
)

// logins throttles the logins to a cluster, so that not every connection tries a wrong or locked user. It allows one
// login at a time until one is accepted. After each refusal it pauses, twice as long each time and up to 30 s. kgo
// doesn't tell a mechanism about a refusal, so an unfinished login counts as refused after loginPatience.
type logins struct {
	sasl.Mechanism
	atOnce   int
	patience time.Duration
	first    turn.Turn // in the queue; each end of a login wakes only its holder, and not thousands

	mu      sync.Mutex
	open    map[*login]time.Time // logins in progress, with their start times
	good    bool                 // the last one that ended was accepted
	refused int                  // in a row
	next    time.Time            // the earliest time for the next login
	why     error                // the broker's last error, if known
	ended   chan struct{}        // closed when one of open ends
}

func newLogins(m sasl.Mechanism, atOnce int, patience time.Duration) *logins {
	return &logins{Mechanism: m, atOnce: atOnce, patience: patience, open: map[*login]time.Time{}, ended: make(chan struct{})}
}

// HeldBackError means that a login was not tried, because the previous one was refused.
type HeldBackError struct {
	In  time.Duration // until the next one is tried
	Why error         // the broker's error, if known
}

func (e *HeldBackError) Error() string {
	if errors.As(e.Why, new(unfinishedError)) {
		return fmt.Sprintf("%v, the next one is tried in %s", e.Why, e.In)
	}
	text := fmt.Sprintf("the last login was not accepted (are the credentials right?), the next one is tried in %s", e.In)
	if e.Why != nil {
		text += fmt.Sprintf(" (%v)", e.Why)
	}
	return text
}

func (e *HeldBackError) Unwrap() error { return e.Why }

// unfinishedError stands for a login of which nobody has told the end. It may have been slow, or refused.
type unfinishedError struct{ within time.Duration }

func (unfinishedError) Timeout() bool { return true }

func (e unfinishedError) Error() string {
	return fmt.Sprintf("the last login did not finish within %s (the broker is slow, or the credentials are wrong)", e.within)
}

// login is one attempt to log in.
type login struct {
	sasl.Session
	of *logins
}

// Authenticate implements sasl.Mechanism.
func (l *logins) Authenticate(ctx context.Context, host string) (sasl.Session, []byte, error) {
	in, err := l.enter(ctx)
	if err != nil {
		return nil, nil, err
	}
	session, msg, err := l.Mechanism.Authenticate(ctx, host)
	if err != nil { // the broker has seen nothing of it
		l.mu.Lock()
		l.end(in)
		l.mu.Unlock()
		return nil, nil, err
	}
	in.Session = session
	return in, msg, nil
}

// enter waits for a turn.
func (l *logins) enter(ctx context.Context) (*login, error) {
	if err := l.first.Take(ctx); err != nil {
		return nil, fmt.Errorf("wait for another login to end: %w", err)
	}
	defer l.first.End()
	for {
		l.mu.Lock()
		now := time.Now()
		oldest := l.sweep(now)
		if now.Before(l.next) {
			err := &HeldBackError{In: time.Until(l.next).Round(100 * time.Millisecond), Why: l.why}
			l.mu.Unlock()
			return nil, err
		}
		if most := 1 + b2i(l.good)*(l.atOnce-1); len(l.open) < most {
			in := &login{of: l}
			l.open[in] = now
			l.mu.Unlock()
			return in, nil
		}
		ended := l.ended
		l.mu.Unlock()
		wait := time.NewTimer(time.Until(oldest.Add(l.patience)))
		select {
		case <-ended:
		case <-wait.C:
		case <-ctx.Done():
			wait.Stop()
			return nil, fmt.Errorf("wait for another login to end: %w", ctx.Err())
		}
		wait.Stop()
	}
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

// sweep counts overdue logins as refused, and returns the start of the oldest remaining one.
func (l *logins) sweep(now time.Time) (oldest time.Time) {
	oldest = now
	for in, began := range l.open {
		switch {
		case now.Sub(began) >= l.patience:
			l.end(in)
			l.refuse(now, cmp.Or[error](l.why, unfinishedError{l.patience})) // a refusal holds until a login is accepted
		case began.Before(oldest):
			oldest = began
		}
	}
	return oldest
}

// end removes a login and reports whether it was still open.
func (l *logins) end(in *login) bool {
	if _, ok := l.open[in]; !ok {
		return false
	}
	delete(l.open, in)
	close(l.ended)
	l.ended = make(chan struct{})
	return true
}

// refuse delays the next login. Refusals of concurrent logins count as one.
func (l *logins) refuse(now time.Time, why error) {
	l.good = false
	l.why = why
	if now.Before(l.next) {
		return
	}
	wait := backoff.Doubled(l.refused, loginMinWait, loginMaxWait)
	l.refused++
	l.next = now.Add(backoff.Spread(wait, 2))
}

// Challenge implements sasl.Session.
func (in *login) Challenge(answer []byte) (bool, []byte, error) {
	done, msg, err := in.Session.Challenge(answer)
	if err == nil && !done {
		return done, msg, nil
	}
	l := in.of
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case !l.end(in) && err != nil:
	case err != nil:
		l.refuse(time.Now(), nil)
	default:
		l.good = true
		l.refused = 0
		l.next = time.Time{}
		l.why = nil
	}
	return done, msg, err
}

// Failed implements kconn.Failer.
func (in *login) Failed(err error, refused bool) {
	l := in.of
	l.mu.Lock()
	defer l.mu.Unlock()
	l.end(in)
	if refused { // also one that was overdue, so that the broker's word replaces the guess
		l.refuse(time.Now(), err)
	}
}

var _ kconn.Failer = (*login)(nil)
