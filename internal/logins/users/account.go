package users

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
)

// Account holds the credentials with which Lockstep logs in at one cluster on a user's behalf, and the outcome of the last login. A reload
// of the users file keeps the Account, with its tokens and its back-off, unless its settings or its password have changed. It is safe for
// concurrent use.
type Account struct {
	settings  config.SASL
	who       identity
	password  string
	mechanism sasl.Mechanism // nil if the brokers require no login
	unusable  error          // set if the account's secret is missing or invalid
	last      atomic.Pointer[Outcome]
	brokeOff  atomic.Pointer[time.Time]
}

// Outcome is the time and the result of a login that Lockstep made at a broker on a user's behalf.
type Outcome struct {
	At  time.Time
	Err error // nil if the broker accepted the login; never contains a secret
}

func newAccount(s config.SASL, password string) (*Account, error) {
	m, err := brokerlogin.ForUser(s, password)
	return &Account{settings: s, who: identityOf(s), password: password, mechanism: m, unusable: err}, err
}

func unusableAccount(s config.SASL, why error) *Account {
	return &Account{settings: s, who: identityOf(s), unusable: why}
}

// Mechanism returns the name of the account's SASL mechanism, or "" if the account needs no login.
func (a *Account) Mechanism() string { return a.settings.Mechanism }

// Last returns the outcome of the most recent login that a broker, or the issuer of the credentials, has accepted or refused. It returns
// the zero Outcome before the first such login.
func (a *Account) Last() Outcome {
	if o := a.last.Load(); o != nil {
		return *o
	}
	return Outcome{}
}

// BrokeOffSince reports whether, after the time t, a connection has ended in the middle of a login. The broker may have closed the
// connection to refuse the login, or may have shut down.
func (a *Account) BrokeOffSince(t time.Time) bool {
	at := a.brokeOff.Load()
	return at != nil && at.After(t)
}

// LogIn logs in on a broker connection, or re-authenticates on it. It returns the lifetime of the SASL session, or 0 if the session never
// expires.
func (a *Account) LogIn(ctx context.Context, b kconn.Broker) (life time.Duration, err error) {
	if a.unusable != nil {
		a.last.Store(&Outcome{At: time.Now(), Err: a.unusable})
		return 0, a.unusable
	}
	if a.mechanism == nil {
		return 0, nil
	}
	request, connErr := b.Request, error(nil)
	b.Request = func(ctx context.Context, q kmsg.Request) (r kmsg.Response, _ error) {
		r, connErr = request(ctx, q)
		if connErr != nil {
			return nil, errConnectionEnded
		}
		if no, ok := r.(*kmsg.SASLAuthenticateResponse); ok && no.ErrorCode != 0 {
			no.ErrorMessage = &kerr.TypedErrorForCode(no.ErrorCode).Message // replace the broker's message, which may quote the token
		}
		return r, nil
	}
	life, err = b.LogIn(ctx, a.mechanism)
	if connErr != nil {
		a.brokeOff.Store(new(time.Now()))
		return 0, connErr
	}
	if !errors.Is(ctx.Err(), context.Canceled) && !errors.As(err, new(*brokerlogin.BackoffError)) {
		a.last.Store(&Outcome{At: time.Now(), Err: err})
	}
	return life, err
}

// errConnectionEnded replaces a connection's error during a login, so that the failure doesn't count as a refusal. After a refusal,
// Lockstep pauses the user's logins at all brokers of the cluster. One broker's shutdown must not cause such a pause.
var errConnectionEnded = errors.New("the connection has ended")
