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
	// minRemainingLife is the lifetime that a credential should have left when it starts a SASL session. A shorter session can't be
	// renewed, because brokers require a second between two authentications.
	minRemainingLife = 5 * time.Second
)

// credentialCache caches and renews a credential that expires: an OAuth token, temporary AWS keys or a Kerberos ticket. All connections to
// a cluster share the credential. It is renewed after four fifths of its lifetime, in time to renew the SASL sessions that expire with it.
// After a failure, the cache backs off before it contacts the issuer again, however many connections want to log in.
type credentialCache[T any] struct {
	maxAge     time.Duration // if not 0, the credential is renewed after this time at the latest
	lock       chan struct{} // guards the fields below; a channel, so that a context can end the wait for the lock
	credential T
	expiry     time.Time // when the credential expires
	next       time.Time // when to renew the credential, or to retry after a failure
	wait       time.Duration
	err        error // the error of the last renewal
}

func newCredentialCache[T any](maxAge time.Duration) *credentialCache[T] {
	return &credentialCache[T]{maxAge: maxAge, lock: make(chan struct{}, 1)}
}

// issuer is a function that obtains a new credential, such as an OAuth token, for a [credentialCache]. It also returns the credential's
// expiry, or the zero time if the expiry is unknown.
type issuer[T any] func(context.Context) (T, time.Time, error)

// get returns a valid credential, and renews it first if that is due.
func (r *credentialCache[T]) get(ctx context.Context, issue issuer[T]) (none T, _ error) {
	select {
	case r.lock <- struct{}{}:
		defer func() { <-r.lock }()
	case <-ctx.Done():
		return none, fmt.Errorf("wait for new credentials: %w", ctx.Err())
	}
	if !time.Now().Before(r.next) {
		r.renew(ctx, issue)
	}
	if r.err == nil || time.Now().Before(r.expiry) {
		return r.credential, nil // after a failed renewal, the old credential is used until it expires
	}
	return none, r.err
}

// renew requests a new credential from the issuer. The caller must hold r.lock.
func (r *credentialCache[T]) renew(ctx context.Context, issue issuer[T]) {
	requested := time.Now()
	limited, cancel := context.WithTimeout(ctx, endpointTimeout)
	defer cancel()
	credential, expiry, err := issue(limited)
	r.err = err
	if err != nil {
		if !errors.Is(ctx.Err(), context.Canceled) { // a cancellation is not the issuer's fault, so it causes no back-off
			r.wait = backoff.After(r.wait, endpointMinWait, endpointMaxWait)
			r.next = time.Now().Add(backoff.Jitter(r.wait, 2))
		}
		return
	}
	life := unknownLife
	if !expiry.IsZero() {
		life = expiry.Sub(requested)
	}
	use := min(life/5*4, life-minRemainingLife)
	if r.maxAge > 0 {
		use = min(use, r.maxAge)
	}
	r.credential = credential
	r.expiry = requested.Add(life)
	r.next = requested.Add(use)
	r.wait = 0
}
