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

// Account is a user's login at one cluster. A reload keeps it, with its tokens and its back-off, unless its settings or its password
// have changed. It is safe for concurrent use.
type Account struct {
	settings  config.SASL
	who       identity
	password  string
	mechanism sasl.Mechanism // nil: the brokers ask for no login
	unusable  error          // not nil: its secret is gone or wrong
	last      atomic.Pointer[Outcome]
	brokeOff  atomic.Pointer[time.Time]
}

// Outcome is how a login has ended.
type Outcome struct {
	At  time.Time
	Err error // nil if the broker has accepted it; it holds no secret
}

func newAccount(s config.SASL, password string) (*Account, error) {
	m, err := brokerlogin.ForUser(s, password)
	return &Account{settings: s, who: identityOf(s), password: password, mechanism: m, unusable: err}, err
}

func unusableAccount(s config.SASL, why error) *Account {
	return &Account{settings: s, who: identityOf(s), unusable: why}
}

// Mechanism returns that of SASL, or "" if the account needs no login.
func (a *Account) Mechanism() string { return a.settings.Mechanism }

// Last returns the newest login that a broker or the issuer of the credentials has decided. It is zero before the first.
func (a *Account) Last() Outcome {
	if o := a.last.Load(); o != nil {
		return *o
	}
	return Outcome{}
}

// BrokeOffSince reports whether a connection has ended during a login. A broker may refuse like that, or may have stopped.
func (a *Account) BrokeOffSince(t time.Time) bool {
	at := a.brokeOff.Load()
	return at != nil && at.After(t)
}

// LogIn logs in on a connection, or renews its session. It returns how long that lasts, or 0 if it has no end.
func (a *Account) LogIn(ctx context.Context, b kconn.Broker) (life time.Duration, err error) {
	if a.unusable != nil {
		a.last.Store(&Outcome{At: time.Now(), Err: a.unusable})
		return 0, a.unusable
	}
	if a.mechanism == nil {
		return 0, nil
	}
	request, broke := b.Request, error(nil)
	b.Request = func(ctx context.Context, q kmsg.Request) (r kmsg.Response, _ error) {
		r, broke = request(ctx, q)
		if broke != nil {
			return nil, errBroke
		}
		if no, ok := r.(*kmsg.SASLAuthenticateResponse); ok && no.ErrorCode != 0 {
			no.ErrorMessage = &kerr.TypedErrorForCode(no.ErrorCode).Message // the broker's own words may quote the token
		}
		return r, nil
	}
	life, err = b.LogIn(ctx, a.mechanism)
	if broke != nil {
		a.brokeOff.Store(new(time.Now()))
		return 0, broke
	}
	if !errors.Is(ctx.Err(), context.Canceled) && !errors.As(err, new(*brokerlogin.HeldBackError)) {
		a.last.Store(&Outcome{At: time.Now(), Err: err})
	}
	return life, err
}

// errBroke keeps the end of one broker from holding back the user's logins at the others.
var errBroke = errors.New("the connection has ended")
