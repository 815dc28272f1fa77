package sim

import (
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// recoveryTime is how long a fault may still affect clients after it has ended. It is longer than the clients' sessions and Lockstep's
// leases.
const recoveryTime = 30 * time.Second

// These constants describe the transaction that the step "hang" leaves open.
const (
	hangTimeout   = 10 * time.Second
	hangingPrefix = "hanging-" // the prefix of the transactional id and of the record values
)

// disturbance is a period in which an injected fault or a planned operation, such as a switch, may affect the simulated clients.
type disturbance struct {
	cause       string    // usually the verb of a step
	from, to    time.Time // to is zero while the disturbance lasts
	fault       bool      // false for a planned operation, which may only delay clients
	untilMended bool      // the disturbance lasts until mend is called
}

// disturbanceLog lists the periods in which faults or planned operations affected the simulated clients. The checks consult it to decide
// whether a client's error has a legitimate cause. It is safe for concurrent use.
type disturbanceLog struct {
	mu  sync.Mutex
	all []*disturbance
}

// beginStep registers the disturbance that a step causes, if any. The caller calls end after the step, with idle set if the step did
// nothing.
func (w *disturbanceLog) beginStep(s plot.Step) (end func(idle bool)) {
	during, after := &disturbance{cause: s.Verb, from: time.Now(), fault: true}, time.Duration(0)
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
			w.all = slices.DeleteFunc(w.all, func(x *disturbance) bool { return x == during })
		case after < 0:
			during.untilMended = true
		default:
			during.to = time.Now().Add(after)
		}
	}
}

func (w *disturbanceLog) add(s *disturbance) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all = append(w.all, s)
}

// mend ends the disturbances that don't end by themselves.
func (w *disturbanceLog) mend() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.all {
		if s.untilMended && s.to.IsZero() {
			s.to = time.Now()
		}
	}
}

// between returns the disturbances that match kind and overlap the period between from and to, in the order of their starts.
func (w *disturbanceLog) between(from, to time.Time, kind func(disturbance) bool) (found []disturbance) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.all {
		if kind(*s) && s.overlaps(from, to) {
			found = append(found, *s)
		}
	}
	return found
}

// overlaps reports whether the disturbance overlaps the period between from and to.
func (s *disturbance) overlaps(from, to time.Time) bool {
	if s.from.After(to) {
		return false
	}
	return s.to.IsZero() || !s.to.Before(from) // A disturbance that still lasts has no end yet.
}

// anySince reports whether a disturbance that matches kind was in force at any time since t.
func (w *disturbanceLog) anySince(t time.Time, kind func(disturbance) bool) bool {
	return len(w.between(t, time.Now(), kind)) > 0
}

func anyFault(s disturbance) bool { return s.fault }

func anyStep(s disturbance) bool { return s.cause != keptOpen }

func causedBy(causes ...string) func(disturbance) bool {
	return func(s disturbance) bool { return slices.Contains(causes, s.cause) }
}

// undisturbedSince returns the time that has passed since t, not counting faults and the recoveryTime after each fault.
func (w *disturbanceLog) undisturbedSince(t time.Time) (undisturbed time.Duration) {
	for _, s := range w.between(t.Add(-recoveryTime), time.Now(), anyFault) {
		undisturbed += max(s.from.Sub(t), 0)
		if s.to.IsZero() {
			return undisturbed
		}
		if end := s.to.Add(recoveryTime); end.After(t) {
			t = end
		}
	}
	return undisturbed + max(time.Since(t), 0)
}
