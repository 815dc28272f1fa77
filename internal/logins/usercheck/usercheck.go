// Package usercheck tries each entry of the users file, and each port that a listener's key at names, from this machine. Every instance
// does that all the time, and `lockstep check` once. Package needs judges the results.
//
//   - listener_dial.go enters a cluster as the clients of a listener do, and tries its port.
//   - trial.go tries a login.
//   - plan.go says what is tried and when, and scheduler.go does it.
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

// Options configures a [Prover].
type Options struct {
	Config *config.Config
	Users  *users.Files // nil if no logins are swapped
	Dial   func(ctx context.Context, network, addr string) (net.Conn, error)
	// Own has Lockstep's own client of each side, which tells the brokers. Nothing is tried at a side without one.
	Own [2]*kgo.Client
	// Seen returns what the fronts have seen, in any number of parts.
	Seen func(now time.Time) []needs.Observations
}

// Prover is safe for concurrent use. A nil Prover has nothing to prove.
type Prover struct {
	// Files are its certificates, for the caller to watch.
	Files []tlsconf.Reloader

	o     Options
	told  needs.Routes
	ways  [][2]*way
	proof atomic.Pointer[needs.LoginReport]
	asked atomic.Pointer[time.Time]
}

// New starts no goroutine. It returns nil if all clients log in themselves, where Lockstep does.
func New(o Options) (*Prover, error) {
	sides := o.Config.Sides()
	if !slices.ContainsFunc(o.Config.Listeners, func(l config.Listener) bool {
		return slices.ContainsFunc(sides[:], func(c config.Cluster) bool { return l.Swaps(c) || l.At[c.Name].Port != 0 })
	}) {
		return nil, nil
	}
	n := len(o.Config.Listeners)
	p := &Prover{o: o, told: make(needs.Routes, n), ways: make([][2]*way, n)}
	for i := range n {
		for side := range epoch.Side(2) {
			w, err := p.newWay(i, side)
			if err != nil {
				return nil, fmt.Errorf("listeners[%d]: %w", i, err)
			}
			p.ways[i][side] = w
			p.told[i][side] = w.Route
		}
	}
	p.asked.Store(&time.Time{})
	p.newRun().review(time.Now(), nil)
	return p, nil
}

// Proof returns the results so far, which nobody may change. The pointer stays the same for as long as they do.
func (p *Prover) Proof() *needs.LoginReport {
	if p == nil {
		return nil
	}
	return p.proof.Load()
}

// Again has everything tried anew. The proof names the time of the request when that is done.
func (p *Prover) Again(asked time.Time) {
	if p != nil {
		p.asked.Store(&asked)
	}
}

// Describe adds the listeners' ways and the users' principals to a case.
func (p *Prover) Describe(c *needs.Input) {
	if p != nil {
		c.Routes = p.told
		c.Entries = entries{p.o.Users.Table()}
	}
}

// entries implements [needs.Entries].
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
