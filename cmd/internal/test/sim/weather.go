package sim

import (
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// recovery is how long clients may feel a fault after its end. It outlasts their sessions, and Lockstep's leases.
const recovery = 30 * time.Second

// These describe the transaction that the step hang leaves open.
const (
	hangTimeout   = 10 * time.Second
	hangingPrefix = "hanging-" // of its id and its values
)

// spell is a time in which something may disturb the clients.
type spell struct {
	cause    string    // mostly a step's verb
	from, to time.Time // to is zero while it lasts
	fault    bool      // otherwise it is planned, and clients may only wait for it
	lasting  bool      // only a mend ends it
}

// weather holds the spells, so that an excuse can be tied to one. It is safe for concurrent use.
type weather struct {
	mu     sync.Mutex
	spells []*spell
}

// step notes that a step begins, and returns what to call at its end.
func (w *weather) step(s plot.Step) (end func(idle bool)) {
	during, after := &spell{cause: s.Verb, from: time.Now(), fault: true}, time.Duration(0)
	switch s.Verb {
	case "", "wait", "lull", "pointed", "mend", "settle", "late", "probe", "wipe", "drill", "verify", "aim", "fence", "haunt", "create":
		return func(bool) {}
	case "switch", "begin-switch", "move", "divide", "detach", "lift":
		during.fault = false
	case "meddle":
		during.fault = s.Args[2] != "none"
	case "freeze":
		after = millis(s.Number(1))
	case "hang":
		after = hangTimeout
	case "elect", "evict", "restart", "lose", "sever", "collapse", "die", "empty", "drop-ledger", "rebuild-ledger", "move-ledger":
	default:
		after = -1
	}
	w.add(during)
	return func(idle bool) {
		w.mu.Lock()
		defer w.mu.Unlock()
		switch {
		case idle:
			w.spells = slices.DeleteFunc(w.spells, func(x *spell) bool { return x == during })
		case after < 0:
			during.lasting = true
		default:
			during.to = time.Now().Add(after)
		}
	}
}

func (w *weather) add(s *spell) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.spells = append(w.spells, s)
}

// mend ends the faults that last.
func (w *weather) mend() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.spells {
		if s.lasting && s.to.IsZero() {
			s.to = time.Now()
		}
	}
}

// between returns the spells of a kind that reach into a time, in the order of their starts.
func (w *weather) between(from, to time.Time, kind func(spell) bool) (found []spell) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.spells {
		if kind(*s) && s.overlaps(from, to) {
			found = append(found, *s)
		}
	}
	return found
}

// overlaps reports whether a spell reaches into a time.
func (s *spell) overlaps(from, to time.Time) bool {
	if s.from.After(to) {
		return false
	}
	return s.to.IsZero() || !s.to.Before(from) // A spell that still lasts has no end yet.
}

// since reports whether there was a spell of a kind after a time.
func (w *weather) since(t time.Time, kind func(spell) bool) bool {
	return len(w.between(t, time.Now(), kind)) > 0
}

func anyFault(s spell) bool { return s.fault }

func anyStep(s spell) bool { return s.cause != keptOpen }

func causedBy(causes ...string) func(spell) bool {
	return func(s spell) bool { return slices.Contains(causes, s.cause) }
}

// calmSince returns how much of the time since t has passed without a fault, and without the recovery from one.
func (w *weather) calmSince(t time.Time) (calm time.Duration) {
	for _, s := range w.between(t.Add(-recovery), time.Now(), anyFault) {
		calm += max(s.from.Sub(t), 0)
		if s.to.IsZero() {
			return calm
		}
		if end := s.to.Add(recovery); end.After(t) {
			t = end
		}
	}
	return calm + max(time.Since(t), 0)
}
