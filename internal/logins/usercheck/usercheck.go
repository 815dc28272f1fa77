// Package usercheck tests, from this machine, each entry of the users file, and each broker port that is configured under a listener's `at`
// key. One such test is called a trial. Every instance repeats the trials continuously, and `lockstep check` runs them once. The results
// are evaluated in internal/clients/needs.
//
//   - listener_dial.go connects to a cluster in the same way as for a listener's clients, and tests the port.
//   - trial.go tests a login.
//   - plan.go decides what is tested and when, and scheduler.go runs the trials.
package usercheck

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
)

// Options configures a [Checker], which tests users' logins and brokers' ports at both clusters.
type Options struct {
	Config *config.Config
	Users  *users.Files // nil if no logins are swapped
	Dial   func(ctx context.Context, network, addr string) (net.Conn, error)
	// Own has Lockstep's own client for each cluster, which is used to list the brokers. Nothing is tested at a cluster whose client is
	// nil.
	Own [2]*kgo.Client
	// Seen returns the clients' logins that the fronts have observed. The data may be split into any number of parts.
	Seen func(now time.Time) []needs.Observations
}

// Checker tests whether each user in the users file can log in at both clusters. It also tests whether the brokers accept connections on
// the ports that are configured for clients. It is safe for concurrent use. A nil Checker has nothing to test.
type Checker struct {
	// Files has the TLS files that the Checker uses. The caller should watch them for changes.
	Files []tlsconf.Reloader

	o                Options
	listenerSettings needs.Routes
	routes           [][2]*route
	report           atomic.Pointer[needs.LoginReport]
	recheckRequested atomic.Pointer[time.Time]
}

// New returns a Checker, without starting a goroutine. A Checker is needed only if some listener swaps logins, or sends its clients to a
// different broker port from the one that Lockstep itself uses. Otherwise New returns nil.
func New(o Options) (*Checker, error) {
	sides := o.Config.LoginClusters()
	if !slices.ContainsFunc(o.Config.Listeners, func(l config.Listener) bool {
		return slices.ContainsFunc(sides[:], func(c config.Cluster) bool { return l.Swaps(c) || l.At[c.Name].Port != 0 })
	}) {
		return nil, nil
	}
	n := len(o.Config.Listeners)
	p := &Checker{o: o, listenerSettings: make(needs.Routes, n), routes: make([][2]*route, n)}
	for i := range n {
		for side := range epoch.Side(2) {
			w, err := p.newRoute(i, side)
			if err != nil {
				return nil, fmt.Errorf("listeners[%d]: %w", i, err)
			}
			p.routes[i][side] = w
			p.listenerSettings[i][side] = w.Route
		}
	}
	p.recheckRequested.Store(&time.Time{})
	p.newScheduler().refresh(time.Now(), nil)
	return p, nil
}

// Report returns the results so far, which must not be modified. It returns the same pointer as long as the results don't change.
func (p *Checker) Report() *needs.LoginReport {
	if p == nil {
		return nil
	}
	return p.report.Load()
}

// Recheck makes the Checker repeat all its tests of users' logins and brokers' ports. The argument is the time of the operator's request.
// When all tests have finished, the result of [Checker.Report] contains that time, which shows the requester that the results are new.
func (p *Checker) Recheck(requested time.Time) {
	if p != nil {
		p.recheckRequested.Store(&requested)
	}
}

// Describe adds to c what is required to interpret the results of the login tests: each listener's settings for connecting to the brokers,
// and each user's principals.
func (p *Checker) Describe(c *needs.Input) {
	if p != nil {
		c.Routes = p.listenerSettings
		c.Entries = entries{p.o.Users.Table()}
	}
}

// entries adapts the table of users to [needs.Entries], so that the checks before a switch can look up each user's principal at each
// cluster.
type entries struct{ *users.Table }

func (e entries) Principal(l needs.Login, side epoch.Side) string {
	if u := e.Find(idOf(l)); u != nil {
		return u.Principals[side]
	}
	return ""
}

func (e entries) Principals(side epoch.Side) map[string]bool {
	all := map[string]bool{}
	for _, u := range e.All() {
		all[u.Principals[side]] = true
		if u.Accounts[side] == nil {
			all["User:"+u.Username] = true
		}
	}
	return all
}
