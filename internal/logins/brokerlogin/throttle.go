package brokerlogin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

const (
	loginTimeout = 2 * time.Second // a login that isn't accepted within this time counts as refused
	loginMinWait = time.Second
	loginMaxWait = 30 * time.Second
	loginsAtOnce = 8 // concurrent logins while the credentials are known to be good
)

// loginThrottle wraps a SASL mechanism and throttles its logins at a cluster, so that not every connection tries a wrong password or a
// locked user. It allows one login at a time until a login is accepted. After each refusal it pauses, twice as long each time and up to 30
// s. kgo doesn't report a refusal to the mechanism, so a login that is unfinished after a timeout counts as refused.
type loginThrottle struct {
	sasl.Mechanism
	atOnce  int
	timeout time.Duration
	// queue orders the waiting logins. When a login ends, only the holder of queue is woken, instead of thousands of waiters.
	queue ctxsync.Lock

	mu                  sync.Mutex
	inProgress          map[*loginAttempt]time.Time // logins in progress, with their start times
	lastAccepted        bool                        // the last login that ended was accepted
	consecutiveRefusals int
	next                time.Time     // the earliest time for the next login
	lastErr             error         // the broker's last error, if known
	ended               chan struct{} // closed and replaced whenever a login in progress ends
}

func newLoginThrottle(m sasl.Mechanism, atOnce int, timeout time.Duration) *loginThrottle {
	return &loginThrottle{
		Mechanism:  m,
		atOnce:     atOnce,
		timeout:    timeout,
		inProgress: map[*loginAttempt]time.Time{},
		ended:      make(chan struct{}),
	}
}

// BackoffError is the error of a SASL login that was not attempted, because Lockstep is backing off after the previous login was refused.
type BackoffError struct {
	In  time.Duration // the time until the next login may be attempted
	Why error         // the broker's error, if known
}

func (e *BackoffError) Error() string {
	if errors.As(e.Why, new(unfinishedError)) {
		return fmt.Sprintf("%v, the next one is tried in %s", e.Why, e.In)
	}
	text := fmt.Sprintf("the last login was not accepted (are the credentials right?), the next one is tried in %s", e.In)
	if e.Why != nil {
		text += fmt.Sprintf(" (%v)", e.Why)
	}
	return text
}

func (e *BackoffError) Unwrap() error { return e.Why }

// unfinishedError is the error for a SASL login whose outcome was not reported within the timeout. The broker may have been slow, or may
// have refused the login.
type unfinishedError struct{ within time.Duration }

func (unfinishedError) Timeout() bool { return true }

func (e unfinishedError) Error() string {
	return fmt.Sprintf("the last login did not finish within %s (the broker is slow, or the credentials are wrong)", e.within)
}

// loginAttempt is one SASL login at a broker. It wraps the mechanism's session, and reports the outcome to the [loginThrottle], which backs
// off after refusals.
type loginAttempt struct {
	sasl.Session
	throttle *loginThrottle
}

// Authenticate implements sasl.Mechanism.
func (l *loginThrottle) Authenticate(ctx context.Context, host string) (sasl.Session, []byte, error) {
	in, err := l.admit(ctx)
	if err != nil {
		return nil, nil, err
	}
	session, msg, err := l.Mechanism.Authenticate(ctx, host)
	if err != nil { // nothing was sent to the broker, so this is not a refusal
		l.mu.Lock()
		l.end(in)
		l.mu.Unlock()
		return nil, nil, err
	}
	in.Session = session
	return in, msg, nil
}

// admit waits until another login may begin, and registers that login. During a back-off, it returns a [BackoffError] instead.
func (l *loginThrottle) admit(ctx context.Context) (*loginAttempt, error) {
	if err := l.queue.Acquire(ctx); err != nil {
		return nil, fmt.Errorf("wait for another login to end: %w", err)
	}
	defer l.queue.Release()
	for {
		l.mu.Lock()
		now := time.Now()
		oldest := l.expireOverdue(now)
		if now.Before(l.next) {
			err := &BackoffError{In: time.Until(l.next).Round(100 * time.Millisecond), Why: l.lastErr}
			l.mu.Unlock()
			return nil, err
		}
		if most := 1 + b2i(l.lastAccepted)*(l.atOnce-1); len(l.inProgress) < most {
			in := &loginAttempt{throttle: l}
			l.inProgress[in] = now
			l.mu.Unlock()
			return in, nil
		}
		ended := l.ended
		l.mu.Unlock()
		wait := time.NewTimer(time.Until(oldest.Add(l.timeout)))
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

// expireOverdue treats the logins that have timed out as refused. It returns the start time of the oldest remaining login.
func (l *loginThrottle) expireOverdue(now time.Time) (oldest time.Time) {
	oldest = now
	for in, began := range l.inProgress {
		switch {
		case now.Sub(began) >= l.timeout:
			l.end(in)
			// if an earlier login was refused, keep that error, which applies until a login is accepted
			l.backOff(now, cmp.Or[error](l.lastErr, unfinishedError{l.timeout}))
		case began.Before(oldest):
			oldest = began
		}
	}
	return oldest
}

// end removes a login from the logins in progress, and reports whether it was still among them.
func (l *loginThrottle) end(in *loginAttempt) bool {
	if _, ok := l.inProgress[in]; !ok {
		return false
	}
	delete(l.inProgress, in)
	close(l.ended)
	l.ended = make(chan struct{})
	return true
}

// backOff delays the next login after a refusal. Refusals of concurrent logins count as one refusal.
func (l *loginThrottle) backOff(now time.Time, why error) {
	l.lastAccepted = false
	l.lastErr = why
	if now.Before(l.next) {
		return
	}
	wait := backoff.Doubled(l.consecutiveRefusals, loginMinWait, loginMaxWait)
	l.consecutiveRefusals++
	l.next = now.Add(backoff.Jitter(wait, 2))
}

// Challenge implements sasl.Session.
func (in *loginAttempt) Challenge(response []byte) (bool, []byte, error) {
	done, msg, err := in.Session.Challenge(response)
	if err == nil && !done {
		return done, msg, nil
	}
	l := in.throttle
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case !l.end(in) && err != nil:
	case err != nil:
		l.backOff(time.Now(), nil)
	default:
		l.lastAccepted = true
		l.consecutiveRefusals = 0
		l.next = time.Time{}
		l.lastErr = nil
	}
	return done, msg, err
}

// Failed implements [kconn.FailureObserver].
func (in *loginAttempt) Failed(err error, refused bool) {
	l := in.throttle
	l.mu.Lock()
	defer l.mu.Unlock()
	l.end(in)
	if refused {
		// The login may already have timed out, which has stored a generic error in l.lastErr. Call backOff in that case too, because it
		// overwrites l.lastErr with the broker's real error.
		l.backOff(time.Now(), err)
	}
}

var _ kconn.FailureObserver = (*loginAttempt)(nil)
