// Package trylogin tries the logins of a front's clients at the other cluster, and notes the answers in a [needs.Table].
//
// A mechanism and a certificate can be tried at any time. A token of PLAIN or OAUTHBEARER is repeated right after the cluster
// in use has accepted it, and then wiped. SCRAM can't be repeated, so on an operator's request one login is diverted. A trial's
// connection carries nothing after the login.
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
	// These are the pauses before a login is tried again. That after a refusal is long enough not to lock an account at once.
	afterSuccess = time.Hour
	afterRefusal = 5 * time.Minute
	afterSilence = time.Minute

	atOnce      = 8 // repeated logins
	queueLimit  = 30 * time.Second
	divertLimit = 5 * time.Second // a client waits meanwhile
)

// Trials keeps the trials of one proxy apart. It is safe for concurrent use, and no method blocks.
type Trials struct {
	table *needs.Table
	spawn func(func(context.Context)) bool
	slots chan struct{}

	mu       sync.Mutex
	next     map[needs.Key]time.Time // when each is due
	swept    time.Time
	requests map[needs.Key]*request // nil unless an operator has asked
	open     int                    // each cluster's ledger brings requests, so two may overlap
}

// request is the state of one login between Open and Close.
type request struct {
	wanted time.Time
	begun  bool
	// clients are those that the cluster in use has let in. Any other may have a different password, so neither a yes nor a no
	// to it would say anything about them.
	clients map[clients.Client]bool
}

// New takes the function that starts and owns a goroutine.
func New(table *needs.Table, spawn func(func(context.Context)) bool) *Trials {
	return &Trials{table: table, spawn: spawn, slots: make(chan struct{}, atOnce), next: map[needs.Key]time.Time{}}
}

// Due reports whether Repeat would make a trial.
func (ts *Trials) Due(k needs.Key) bool {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return !time.Now().Before(ts.next[k])
}

func (ts *Trials) claim(k needs.Key) bool {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	now := time.Now()
	if now.Sub(ts.swept) >= afterSilence {
		ts.swept = now
		maps.DeleteFunc(ts.next, func(_ needs.Key, due time.Time) bool { return due.Before(now) })
	}
	if now.Before(ts.next[k]) || len(ts.next) >= 2*needs.MaxRows {
		return false
	}
	ts.next[k] = now.Add(afterSilence)
	if ts.requests[k] != nil {
		ts.requests[k].begun = true
	}
	return true
}

func (ts *Trials) note(k needs.Key, c needs.ExampleClient, refusal string) {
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

// Repeat makes a trial if it is due, and wipes the token. Without a token, the trial ends after the handshake.
func (ts *Trials) Repeat(t Trial, token []byte) {
	if !ts.claim(t.Key) || !ts.spawn(func(ctx context.Context) {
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
			ts.note(t.Key, t.Client, refusal)
		}
	}) {
		clear(token)
	}
}

// Withhold notes that a login is not tried, because its secret would be less protected.
func (ts *Trials) Withhold(t Trial) {
	if ts.claim(t.Key) {
		ts.note(t.Key, t.Client, needs.Withheld)
	}
}

// Open makes every trial due, and allows diversions until Close.
func (ts *Trials) Open() {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	clear(ts.next)
	ts.open++
	ts.requests = map[needs.Key]*request{}
}

// Close ends what Open has begun, unless another Open is still in force.
func (ts *Trials) Close() {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.open--
	if ts.open == 0 {
		ts.requests = nil
	}
}

// Want takes a client that is logged in, and asks for a trial at its next login. It returns false if one has begun, or was asked
// for within a pause.
func (ts *Trials) Want(k needs.Key, c clients.Client, pause time.Duration) bool {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.requests == nil || time.Now().Before(ts.next[k]) {
		return false
	}
	r := ts.requests[k]
	if r == nil {
		r = &request{clients: map[clients.Client]bool{}}
		ts.requests[k] = r
	}
	r.clients[c] = true
	if r.begun || time.Since(r.wanted) < pause {
		return false
	}
	r.wanted = time.Now()
	return true
}

// Wanted reports whether a client's login is to be diverted.
func (ts *Trials) Wanted(k needs.Key, c clients.Client) bool {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	r := ts.requests[k]
	return r != nil && !r.begun && r.clients[c]
}

// Divert relays the two messages of a SCRAM login, and the challenge between them. It calls end unless it returns false.
func (ts *Trials) Divert(t Trial, tokens <-chan []byte, challenge func([]byte), end func()) bool {
	return ts.claim(t.Key) && ts.spawn(func(ctx context.Context) {
		defer end()
		ctx, cancel := context.WithTimeout(ctx, divertLimit)
		defer cancel()
		if refusal, known := t.relay(ctx, tokens, challenge); known {
			ts.note(t.Key, t.Client, refusal)
		}
	})
}
