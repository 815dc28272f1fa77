package kconn

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
)

// FailureObserver is an optional interface for a sasl.Session that needs to be notified when its login fails. The notification includes
// whether the broker refused the login.
type FailureObserver interface {
	Failed(err error, refused bool)
}

// Broker is a minimal handle to an open broker connection of any kind, over which a SASL login can be run. It consists of the broker's
// address and a function that sends requests.
type Broker struct {
	Addr    string // the broker's address; Kerberos and AWS IAM include its host in their signed tokens
	Version int16  // the version of SaslAuthenticate to use
	Request func(context.Context, kmsg.Request) (kmsg.Response, error)
}

// LogIn runs a SASL exchange with the first of the mechanisms that the broker offers. It returns how long the session lasts, or 0 if
// it has no end (KIP-368).
func (b Broker) LogIn(ctx context.Context, mechanisms ...sasl.Mechanism) (life time.Duration, _ error) {
	mech, err := b.handshake(ctx, mechanisms)
	if err != nil {
		return 0, err
	}
	session, msg, err := mech.Authenticate(ctx, b.Addr)
	if err != nil {
		return 0, loginError(ctx, mech.Name(), err)
	}
	life, err = b.exchangeTokens(ctx, mech.Name(), session, msg)
	if f, ok := session.(FailureObserver); ok && err != nil {
		f.Failed(err, errors.Is(err, ErrCredentials))
	}
	return life, err
}

func (b Broker) handshake(ctx context.Context, mechanisms []sasl.Mechanism) (sasl.Mechanism, error) {
	for i := 0; ; i++ {
		r, err := b.Request(ctx, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: mechanisms[i].Name()})
		if err != nil {
			return nil, fmt.Errorf("SASL handshake (is the port a SASL listener?): %w", err)
		}
		switch resp := r.(*kmsg.SASLHandshakeResponse); {
		case resp.ErrorCode == 0:
			return mechanisms[i], nil
		case resp.ErrorCode != kerr.UnsupportedSaslMechanism.Code:
			return nil, fmt.Errorf("SASL handshake: %w", kerr.ErrorForCode(resp.ErrorCode))
		case i == len(mechanisms)-1:
			return nil, fmt.Errorf("%w: %s; the broker offers %v", ErrMechanism, mechanisms[i].Name(), resp.SupportedMechanisms)
		}
	}
}

// exchangeTokens exchanges SaslAuthenticate messages with the broker until the login is complete. It returns the session's lifetime.
func (b Broker) exchangeTokens(ctx context.Context, mechanism string, session sasl.Session, msg []byte) (life time.Duration, _ error) {
	for done := false; !done || msg != nil; {
		r, err := b.Request(ctx, &kmsg.SASLAuthenticateRequest{Version: b.Version, SASLAuthBytes: msg})
		if err != nil {
			if errors.Is(err, ErrClosed) {
				return 0, loginError(ctx, mechanism, fmt.Errorf("closed while authenticating: %w", err))
			}
			return 0, err
		}
		resp := r.(*kmsg.SASLAuthenticateResponse)
		if resp.ErrorCode != 0 {
			text := kerr.ErrorForCode(resp.ErrorCode).Error()
			if resp.ErrorMessage != nil {
				text = *resp.ErrorMessage
			}
			return 0, fmt.Errorf("%w: %s: %w; check the credentials under sasl", ErrCredentials, mechanism, refusedLoginError{resp.ErrorCode, text})
		}
		if ms := resp.SessionLifetimeMillis; ms > 0 {
			life = time.Duration(min(ms, longestSession.Milliseconds())) * time.Millisecond
		}
		if done {
			break
		}
		done, msg, err = session.Challenge(resp.SASLAuthBytes)
		if err != nil {
			return 0, fmt.Errorf("%w: %s: %w", ErrCredentials, mechanism, err)
		}
	}
	return life, nil
}

// Broker returns a handle with which the caller can run its own SASL login on this connection. It is meant for connections that have not
// logged in, because their dialer has no SASL mechanism.
func (c *Conn) Broker() Broker {
	// ignore the error, because a broker without SaslAuthenticate refuses the handshake anyway
	version, _ := c.Version(int16(kmsg.SASLAuthenticate), 0, 2)
	return Broker{Addr: c.addr, Version: version, Request: c.request}
}

func (c *Conn) authenticate(ctx context.Context) error {
	if len(c.d.SASL) == 0 {
		return nil
	}
	began := time.Now()
	c.reauthAt = time.Time{}
	c.sessEnd = time.Time{}
	life, err := c.Broker().LogIn(ctx, c.d.SASL...)
	if life > 0 { // renew the session on this connection well before the broker ends it
		c.sessEnd = began.Add(life)
		c.reauthAt = began.Add(max(life*8/10, time.Since(began)+MinReauth))
	}
	return err
}

// loginError classifies the error of a login that ended without a response from the broker, for example because the connection was closed.
// A broker may refuse a login in that way, so the failure normally counts as wrong credentials. The exceptions are a cancellation and a
// timeout, which also close the connection.
func loginError(ctx context.Context, mechanism string, err error) error {
	var slow interface{ Timeout() bool }
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return fmt.Errorf("%s login: %w", mechanism, ctx.Err())
	case ctx.Err() != nil, errors.Is(err, ErrTimeout), errors.As(err, &slow) && slow.Timeout():
		return fmt.Errorf("%w: the %s login did not finish: %w", ErrTimeout, mechanism, err)
	}
	return fmt.Errorf("%w: %s: %w", ErrCredentials, mechanism, err)
}

// longestSession caps a SASL session's lifetime. A token that never expires may have its expiry in the year 9999, which overflows a
// Duration.
const longestSession = 30 * 24 * time.Hour

// MinReauth is the minimum time between two authentications on a connection. Brokers respond with ILLEGAL_SASL_STATE if two authentications
// are less than a second apart.
const MinReauth = 1100 * time.Millisecond

// LoginIsDue reports whether the SASL session must be renewed before the next request.
func (c *Conn) LoginIsDue() bool {
	if c.reauthAt.IsZero() {
		return false // The session never ends.
	}
	// The session's end is checked too, because a very short session ends before its renewal is due.
	return !time.Now().Before(c.reauthAt) || !time.Now().Before(c.sessEnd)
}

// reauthenticate renews a SASL session that is about to end.
func (c *Conn) reauthenticate(ctx context.Context) error {
	if !c.LoginIsDue() {
		return nil
	}
	if c.Closed() {
		return fmt.Errorf("%w: %w: the SASL session with %s has ended", ErrNotSent, ErrClosed, c.addr)
	}
	if err := c.authenticate(ctx); err != nil {
		c.Close()
		return fmt.Errorf("%w: re-authentication to %s: %w", ErrNotSent, c.addr, err)
	}
	return nil
}
