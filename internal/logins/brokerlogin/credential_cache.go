package brokerlogin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

const (
	endpointTimeout = 10 * time.Second
	endpointMinWait = time.Second
	endpointMaxWait = 30 * time.Second
	// unknownLife is how long a credential is used if its issuer gives no expiry.
	unknownLife = time.Minute
	// minRest is the least remaining lifetime with which a credential should start a session. A shorter session can't be
	// renewed, because brokers require a second between two authentications.
	minRest = 5 * time.Second
)

// renewed holds a credential that expires: a token, temporary keys or a ticket. All connections to a cluster share it.
// It is renewed after four fifths of its lifetime, in time for the sessions that end with it. After a failure its issuer
// is not asked again for a while, however many connections want to log in.
type renewed[T any] struct {
	most time.Duration // if not 0, it is renewed after this time at the latest
	turn chan struct{} // a lock that guards the fields below
	have T
	ends time.Time // when have expires
	next time.Time // when to renew it, or to retry after a failure
	wait time.Duration
	err  error // of the last try
}

func newRenewed[T any](most time.Duration) *renewed[T] {
	return &renewed[T]{most: most, turn: make(chan struct{}, 1)}
}

// issuer returns a new credential and its expiry, which is zero if it is unknown.
type issuer[T any] func(context.Context) (T, time.Time, error)

// get returns a valid credential, and renews it first if that is due.
func (r *renewed[T]) get(ctx context.Context, ask issuer[T]) (none T, _ error) {
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	case <-ctx.Done():
		return none, fmt.Errorf("wait for new credentials: %w", ctx.Err())
	}
	if !time.Now().Before(r.next) {
		r.renew(ctx, ask)
	}
	if r.err == nil || time.Now().Before(r.ends) {
		return r.have, nil // also when it could not be renewed yet
	}
	return none, r.err
}

// renew asks the issuer. The caller holds turn.
func (r *renewed[T]) renew(ctx context.Context, ask issuer[T]) {
	asked := time.Now()
	limited, cancel := context.WithTimeout(ctx, endpointTimeout)
	defer cancel()
	have, ends, err := ask(limited)
	r.err = err
	if err != nil {
		if !errors.Is(ctx.Err(), context.Canceled) { // that is not the issuer's fault
			r.wait = backoff.After(r.wait, endpointMinWait, endpointMaxWait)
			r.next = time.Now().Add(backoff.Spread(r.wait, 2))
		}
		return
	}
	life := unknownLife
	if !ends.IsZero() {
		life = ends.Sub(asked)
	}
	use := min(life/5*4, life-minRest)
	if r.most > 0 {
		use = min(use, r.most)
	}
	r.have = have
	r.ends = asked.Add(life)
	r.next = asked.Add(use)
	r.wait = 0
}
