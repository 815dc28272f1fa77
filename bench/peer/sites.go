package peer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
)

// Sites is an installation at the sites near and far, with an instance at each or only at far. Its clients begin at near.
type Sites struct {
	Near, Far *Lockstep     // are the same if only one runs
	Mirror    string        // the mirror or the wave that is switched
	maxPause  time.Duration // 0 is the default
}

// StartSites starts both instances.
func StartSites(ctx context.Context, l *lab.Lab, near, far LockstepOptions, maxPause time.Duration) (_ *Sites, err error) {
	s := &Sites{Mirror: pairedMirror, maxPause: maxPause}
	near.Near = true
	s.Near, err = StartLockstep(ctx, l, near)
	if err != nil {
		return nil, err
	}
	s.Far, err = StartLockstep(ctx, l, far)
	if err != nil {
		s.Near.End()
		return nil, err
	}
	return s, nil
}

// Alone is the installation of one instance at far. It can move the clients there, and then nobody copies back.
func Alone(far *Lockstep) *Sites { return &Sites{Near: far, Far: far, Mirror: pairedMirror} }

// End stops both instances.
func (s *Sites) End() {
	s.Far.End()
	if s.Near != s.Far {
		s.Near.End()
	}
}

// Tail is the end of both logs.
func (s *Sites) Tail() string {
	far := "--- Lockstep at far:\n" + s.Far.Tail()
	if s.Near == s.Far {
		return far
	}
	return "--- Lockstep at near:\n" + s.Near.Tail() + "\n" + far
}

// verb runs `lockstep switch` at an instance and decodes what it prints, whatever its exit code.
func (s *Sites) verb(ctx context.Context, at *Lockstep, result any, to string, flags ...string) error {
	args := append([]string{"switch", "--config", at.Config, "--mirror", s.Mirror, "--to", to, "--json"}, flags...)
	if s.maxPause > 0 {
		args = append(args, "--max-pause", s.maxPause.String())
	}
	var said strings.Builder
	cmd := exec.CommandContext(ctx, at.lab.Program("lockstep"), args...)
	cmd.Stderr = &said
	out, failed := cmd.Output()
	if err := json.Unmarshal(out, result); err != nil {
		return fmt.Errorf("lockstep %s: %w\n%s", strings.Join(args, " "), errors.Join(failed, err), said.String())
	}
	return nil
}

// AwaitReady waits until the check of a switch to a site says yes.
func (s *Sites) AwaitReady(ctx context.Context, to string) error {
	var check struct {
		Ready   bool   `json:"ready"`
		Verdict string `json:"verdict"`
	}
	for {
		began := time.Now() // the checks of a large installation must leave it time for its work
		err := s.verb(ctx, s.Near, &check, to, "--check")
		if check.Ready {
			return nil
		}
		if over := errors.Join(s.Near.Ended(), s.Far.Ended(), lab.Sleep(ctx, 500*time.Millisecond+2*time.Since(began))); over != nil {
			return fmt.Errorf("%s: %w", check.Verdict, errors.Join(over, err))
		}
	}
}

// Attempt is what the bench reads of `lockstep switch --json`.
type Attempt struct {
	Outcome     string `json:"outcome"` // "switched", "given_up" or "refused"
	Why         string `json:"why"`
	PauseMillis int64  `json:"pause_ms"`
	Steps       []struct {
		Name   string `json:"name"`
		Millis int64  `json:"ms"`
	} `json:"steps"`
	Took time.Duration `json:"-"` // by the whole command
}

// Err says why an attempt has not moved the clients.
func (r Attempt) Err() error {
	if r.Outcome != "switched" {
		return fmt.Errorf("%s: %s", r.Outcome, r.Why)
	}
	return nil
}

// Switch makes one attempt. The report says whether it succeeded.
func (s *Sites) Switch(ctx context.Context, to string) (r Attempt, err error) {
	began := time.Now()
	err = s.verb(ctx, s.Near, &r, to)
	r.Took = time.Since(began)
	return r, err
}

// Fail fails over to far, when near is lost.
func (s *Sites) Fail(ctx context.Context) (r Attempt, err error) {
	err = s.verb(ctx, s.Far, &r, "far", "--lost")
	return r, err
}
