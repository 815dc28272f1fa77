package usercheck

import (
	"context"
	"errors"
	"net"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/problem/plain"
)

// result is the outcome of testing a user's login or a broker's port: a state such as accepted, failed or pending, and the reason if the
// test did not succeed.
type result struct {
	state needs.State
	why   string
}

// unoffered is the state of a login test in which the broker did not offer the SASL mechanism, so no secret was sent. Any other result for
// the same login is more informative.
const unoffered needs.State = "unoffered"

func failed(err error) result  { return result{needs.Failed, errorText(err)} }
func pending(err error) result { return result{needs.Pending, errorText(err)} }

// noise matches the parts to remove from an error message. These are phrases that the report contains anyway, and local ports, which would
// make the text of each failure different.
var noise = regexp.MustCompile(`^credentials not accepted: |; check the credentials under sasl|\S+:\d+->`)

func errorText(err error) string {
	const longest = 400
	text := []rune(plain.Cause(noise.ReplaceAllString(err.Error(), "")))
	return strings.Map(func(r rune) rune { // replace unsafe characters, because a peer may have chosen part of the text
		if r == '`' || !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, string(text[:min(len(text), longest)]))
}

// firstOf picks one of the results by its state. The states are given in order of preference, and among results with the same state, the
// earliest wins. If no result has any of the states, firstOf returns a pending result.
func firstOf(results []result, states ...needs.State) result {
	for _, s := range states {
		if i := slices.IndexFunc(results, func(r result) bool { return r.state == s }); i >= 0 {
			return results[i]
		}
	}
	return result{state: needs.Pending}
}

// logIn tests one login, on a connection that is used for nothing else.
func (w *route) logIn(ctx context.Context, a *users.Account) result {
	c, err := w.connect(ctx)
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
		return failed(alert.Err)
	} else if errors.Is(err, kconn.ErrCertificate) {
		return failed(err)
	} else if err != nil {
		return pending(err)
	}
	defer c.Close()
	b := c.Broker()
	connErr := error(nil)
	closed := "the broker closes the connection"
	request := b.Request
	b.Request = func(ctx context.Context, q kmsg.Request) (r kmsg.Response, _ error) {
		r, connErr = request(ctx, q)
		return r, connErr
	}
	_, err = a.LogIn(ctx, b)
	if a.Mechanism() == "" {
		q := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}}
		q.Version, err = c.Version(q.Key(), 1, 12)
		if err == nil {
			_, err = b.Request(ctx, q)
		}
		closed += ", as it does if it demands SASL"
	}
	switch backingOff, _ := errors.AsType[*brokerlogin.BackoffError](err); {
	case backingOff != nil && backingOff.In < trialLimit/2 && backoff.Sleep(ctx, backingOff.In+100*time.Millisecond):
		// the extra 100 ms are needed because the back-off's remaining time is rounded
		return w.logIn(ctx, a)
	case err == nil:
		return result{state: needs.Accepted}
	case errors.Is(connErr, kconn.ErrClosed) && w.probe(ctx, b.Addr) == nil:
		// the broker is still up, so it closed the connection to refuse the login
		return result{needs.Failed, closed}
	case connErr != nil, backingOff != nil, errors.Is(ctx.Err(), context.Canceled):
		return pending(err)
	case errors.Is(err, kerr.IllegalSaslState):
		return result{unoffered, "the listener there takes no SASL login"}
	case errors.Is(err, kconn.ErrMechanism):
		return result{unoffered, errorText(err)}
	}
	return failed(err)
}

// logInWithAny tries the logins in order, and returns as soon as a result is not Failed.
func (w *route) logInWithAny(ctx context.Context, logins []*users.Account) (r result) {
	for _, l := range logins {
		r = w.logIn(ctx, l)
		if r.state != needs.Failed {
			break
		}
	}
	return r
}

// attempt is one method of testing a user's login at a cluster: a listener's connection settings for that cluster, and the SASL mechanism
// to use.
type attempt struct {
	*route
	mechanism string // the clients' SASL mechanism; empty if the route swaps logins
	guessed   bool   // no client was seen with this mechanism
}

func (a attempt) try(ctx context.Context, u *users.User) result {
	if a.Swap {
		return a.logIn(ctx, u.Accounts[a.side])
	}
	switch {
	case !a.safe:
		// Skip the test. It would send the user's own password to the broker with less protection than the password has between the clients
		// and Lockstep.
		return result{state: needs.Unsafe}
	case a.guessed && a.mechanism == "PLAIN" && a.protection < tlsconf.Verified:
		// No client of this user has been seen, so PLAIN is only a guess. Skip the test, because it would reveal the password to a broker
		// whose certificate is not verified. The real clients may never take that risk, because they may all use SCRAM, which doesn't send
		// the password.
		return result{state: needs.Unsafe}
	}

	accounts, err := u.AsClient(a.mechanism)
	if err != nil {
		return failed(err)
	}
	var results []result
	for _, spellings := range accounts {
		results = append(results, a.logInWithAny(ctx, spellings))
	}
	worst := firstOf(results, needs.Pending, needs.Failed, unoffered, needs.Accepted)
	if worst.state == needs.Failed && slices.Contains(results, result{state: needs.Accepted}) {
		return result{state: needs.PartlyAccepted}
	}
	return worst
}

// tryAny tries the attempts in order, and returns as soon as one succeeds.
func tryAny(ctx context.Context, u *users.User, attempts []attempt) result {
	var results []result
	for _, a := range attempts {
		r := a.try(ctx, u)
		if r.state == needs.Accepted || r.state == needs.PartlyAccepted {
			return r
		}
		results = append(results, r)
	}
	r := firstOf(results, needs.Failed, needs.Pending, needs.Unsafe, unoffered)
	if r.state == unoffered {
		r.state = needs.Failed
	}
	return r
}
