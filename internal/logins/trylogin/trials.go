// Package trylogin tests whether the logins of a front's clients would work at the other cluster, and stores the results in a
// [needs.Table]. One such test is called a trial.
//
// A SASL mechanism and a certificate can be tested at any time. A PLAIN or OAUTHBEARER token is sent to the other cluster right after the
// cluster in use has accepted it, and is then wiped from memory. A SCRAM login can't be replayed. So on an operator's request, one real
// SCRAM login is diverted to the other cluster. A trial's connection is not used after the login.
package trylogin

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
)

const (
	// These are the pauses before a login is tested again. The pause after a refusal is long enough that the tests don't quickly lock the
	// account.
	afterSuccess = time.Hour
	afterRefusal = 5 * time.Minute
	afterUnknown = time.Minute

	atOnce     = 8 // the limit on concurrent login tests started by Repeat
	queueLimit = 30 * time.Second
	// divertLimit is the timeout for testing a client's SCRAM credentials at the other cluster. The test relays one of the client's real
	// logins to that cluster, so the client waits meanwhile.
	divertLimit = 5 * time.Second
)

// Scheduler runs one proxy's tests of clients' logins at the other cluster, and limits how often each login is tested. It is safe for
// concurrent use, and no method blocks.
type Scheduler struct {
	table *needs.Table
	spawn func(func(context.Context)) bool
	slots chan struct{}

	mu    sync.Mutex
	next  map[needs.Key]time.Time // when each login may be tested again
	swept time.Time
	// diversions has the tests that redirect a client's real SCRAM login to the other cluster. It is nil unless an operator has requested
	// tests of logins.
	diversions map[needs.Key]*diversion
	// open counts the calls of Open that await their Close. An operator's request can arrive through either cluster's ledger, so two
	// requests may overlap.
	open int
}

// diversion is the state of an operator's test of one user's SCRAM credentials at the other cluster. A SCRAM login can't be replayed, so
// one real login of the user is redirected to that cluster. A diversion exists only between [Scheduler.Open] and [Scheduler.Close].
type diversion struct {
	requestedAt time.Time
	begun       bool
	// clients is the set of clients whose next login may be redirected for the test. They have all logged in successfully at the cluster in
	// use. Another client of the same user may have a wrong password, so testing its login would show nothing about the working clients.
	clients map[clients.Client]bool
}

// New returns a Scheduler that stores its results in table. spawn starts and owns the goroutine of each login test.
func New(table *needs.Table, spawn func(func(context.Context)) bool) *Scheduler {
	return &Scheduler{table: table, spawn: spawn, slots: make(chan struct{}, atOnce), next: map[needs.Key]time.Time{}}
}

// Due reports whether the login is due to be tested, so that Repeat would test it.
func (ts *Scheduler) Due(k needs.Key) bool {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return !time.Now().Before(ts.next[k])
}

func (ts *Scheduler) tryBegin(k needs.Key) bool {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	now := time.Now()
	if now.Sub(ts.swept) >= afterUnknown {
		ts.swept = now
		maps.DeleteFunc(ts.next, func(_ needs.Key, due time.Time) bool { return due.Before(now) })
	}
	if now.Before(ts.next[k]) || len(ts.next) >= 2*needs.MaxRows {
		return false
	}
	ts.next[k] = now.Add(afterUnknown)
	if ts.diversions[k] != nil {
		ts.diversions[k].begun = true
	}
	return true
}

func (ts *Scheduler) storeResult(k needs.Key, c needs.ExampleClient, refusal string) {
	c.At = time.Now()
	ts.mu.Lock()
	if refusal == "" || refusal == needs.Withheld {
		ts.next[k] = c.At.Add(afterSuccess)
	} else if k.Kind == needs.LogsIn {
		ts.next[k] = c.At.Add(afterRefusal)
	}
	ts.mu.Unlock()
	k.Refusal = refusal
	ts.table.Note(k, c, nil)
}

// Repeat tests a client's login by sending the client's SASL token to the other cluster too. It skips the test if the same login was tested
// recently. If token is nil, the test covers only the steps that need no secret, up to the SASL handshake. Repeat wipes the token from
// memory in any case.
func (ts *Scheduler) Repeat(t Trial, token []byte) {
	if !ts.tryBegin(t.Key) || !ts.spawn(func(ctx context.Context) {
		defer clear(token)
		ctx, cancel := context.WithTimeout(ctx, queueLimit)
		defer cancel()
		select {
		case ts.slots <- struct{}{}:
			defer func() { <-ts.slots }()
		case <-ctx.Done():
			return
		}
		if refusal, known := t.repeat(ctx, token); known {
			ts.storeResult(t.Key, t.Client, refusal)
		}
	}) {
		clear(token)
	}
}

// Withhold stores "deliberately not tested" as the result for a client's login. It is used if the client's secret would be less well
// protected on the connection to the other cluster than it is now.
func (ts *Scheduler) Withhold(t Trial) {
	if ts.tryBegin(t.Key) {
		ts.storeResult(t.Key, t.Client, needs.Withheld)
	}
}

// Open begins a period in which clients' logins are tested at the other cluster on an operator's request. Every login is tested again, even
// if it was tested recently. During the period, a client's real SCRAM login may be redirected to the other cluster, which is the only way
// to test it. [Scheduler.Close] ends the period.
func (ts *Scheduler) Open() {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	clear(ts.next)
	ts.open++
	ts.diversions = map[needs.Key]*diversion{}
}

// Close ends the period of login tests that [Scheduler.Open] has begun. Such periods may overlap. When the last one ends, clients' SCRAM
// logins are no longer redirected to the other cluster for testing.
func (ts *Scheduler) Close() {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.open--
	if ts.open == 0 {
		ts.diversions = nil
	}
}

// RequestDiversion registers a logged-in client, so that its next login is redirected to the other cluster to test the credentials there.
// It returns true if the caller should now make the client log in again. It returns false in these cases:
//
//   - No operator has requested login tests (see [Scheduler.Open]).
//   - The same login was tested recently, or its test has begun.
//   - Less time than `pause` has passed since RequestDiversion last returned true for this login.
func (ts *Scheduler) RequestDiversion(k needs.Key, c clients.Client, pause time.Duration) bool {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.diversions == nil || time.Now().Before(ts.next[k]) {
		return false
	}
	r := ts.diversions[k]
	if r == nil {
		r = &diversion{clients: map[clients.Client]bool{}}
		ts.diversions[k] = r
	}
	r.clients[c] = true
	if r.begun || time.Since(r.requestedAt) < pause {
		return false
	}
	r.requestedAt = time.Now()
	return true
}

// ShouldDivert reports whether a client's login is to be diverted to the other cluster, to test the credentials there.
func (ts *Scheduler) ShouldDivert(k needs.Key, c clients.Client) bool {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	r := ts.diversions[k]
	return r != nil && !r.begun && r.clients[c]
}

// Divert tests a client's SCRAM login by relaying it to the other cluster. The client's two messages arrive on the channel `tokens`. Divert
// passes the broker's response to the first message to the callback `challenge`, which must forward it to the client. Divert reports
// whether it has started the test. If so, it calls the callback `end` when the test is over.
func (ts *Scheduler) Divert(t Trial, tokens <-chan []byte, challenge func([]byte), end func()) bool {
	return ts.tryBegin(t.Key) && ts.spawn(func(ctx context.Context) {
		defer end()
		ctx, cancel := context.WithTimeout(ctx, divertLimit)
		defer cancel()
		if refusal, known := t.relay(ctx, tokens, challenge); known {
			ts.storeResult(t.Key, t.Client, refusal)
		}
	})
}
