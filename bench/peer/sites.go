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

// Sites is an installation at the sites near and far, with an instance at each. Its clients begin at near.
type Sites struct {
	Near, Far *Lockstep
	Mirror    string // the mirror or the wave that is switched
	program   string
	maxPause  time.Duration // 0 is the default
}

// StartSites starts both instances.
func StartSites(ctx context.Context, l *lab.Lab, near, far LockstepOptions, maxPause time.Duration) (_ *Sites, err error) {
	s := &Sites{Mirror: "sites", program: l.Program("lockstep"), maxPause: maxPause}
	near.Sites, far.Sites, far.Far = true, true, true
	if s.Near, err = StartLockstep(ctx, l, near); err != nil {
		return nil, err
	}
	if s.Far, err = StartLockstep(ctx, l, far); err != nil {
		s.Near.End()
		return nil, err
	}
	return s, nil
}

// StartAlone starts one instance, which only moves the clients of its Front to far.
func StartAlone(ctx context.Context, l *lab.Lab, o LockstepOptions) (*Sites, error) {
	o.Front = true
	ls, err := StartLockstep(ctx, l, o)
	return &Sites{Near: ls, Far: ls, Mirror: "bench", program: l.Program("lockstep")}, err
}

// End stops both instances.
func (s *Sites) End() {
	if s.Far.End(); s.Near != s.Far {
		s.Near.End()
	}
}

// Tail is the end of both logs.
func (s *Sites) Tail() string {
	return "--- Lockstep at near:\n" + s.Near.Tail() + "\n--- Lockstep at far:\n" + s.Far.Tail()
}

// verb runs `lockstep switch` and decodes what it prints, whatever its exit code.
func (s *Sites) verb(ctx context.Context, result any, to string, flags ...string) error {
	if s.Near == s.Far {
		to = "destination"
	}
	args := append([]string{"switch", "--config", s.Near.Config, "--mirror", s.Mirror, "--to", to, "--json"}, flags...)
	if s.maxPause > 0 {
		args = append(args, "--max-pause", s.maxPause.String())
	}
	var said strings.Builder
	cmd := exec.CommandContext(ctx, s.program, args...)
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
		err := s.verb(ctx, &check, to, "--check")
		if check.Ready {
			return nil
		}
		if over := errors.Join(s.Near.Ended(), s.Far.Ended(), lab.Sleep(ctx, 500*time.Millisecond+2*time.Since(began))); over != nil {
			return fmt.Errorf("%s: %w", check.Verdict, errors.Join(over, err))
		}
	}
}

// Switch makes one attempt. The report says whether it succeeded.
func (s *Sites) Switch(ctx context.Context, to string) (r Attempt, err error) {
	began := time.Now()
	err = s.verb(ctx, &r, to)
	r.Took = time.Since(began)
	return r, err
}
