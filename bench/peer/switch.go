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
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Switcher is a Lockstep in front of each cluster. New has the front and takes
// the commands, and Old keeps the way back open.
type Switcher struct {
	Old, New *Lockstep
	program  string
}

// StartSwitcher starts both instances, each of which mirrors from the other. closes sets the front's close_at_switch.
func StartSwitcher(ctx context.Context, l *lab.Lab, topics []string, closes bool) (*Switcher, error) {
	ports, err := testkafka.ReservePorts(16)
	if err != nil {
		return nil, err
	}
	s := &Switcher{program: l.Program("lockstep")}
	if s.Old, err = StartLockstep(ctx, l, LockstepOptions{Topics: topics, Source: ports.Addr(0), Dest: l.Source.Addr(1), Profile: "switch-old"}); err != nil {
		ports.Release()
		return nil, err
	}
	s.New, err = StartLockstep(ctx, l, LockstepOptions{
		Topics: topics, Source: s.Old.Addr, Front: true, Closes: closes, ports: ports, Profile: "switch",
		Extra: fmt.Sprintf("source_admin: {address: %q}", s.Old.Admin),
	})
	if err != nil {
		s.Old.End()
		return nil, err
	}
	return s, nil
}

// End stops both instances.
func (s *Switcher) End() {
	s.New.End()
	s.Old.End()
}

// Tail is the end of both logs.
func (s *Switcher) Tail() string {
	return "--- Lockstep at the old cluster:\n" + s.Old.Tail() + "\n--- Lockstep at the new cluster:\n" + s.New.Tail()
}

// verb runs `lockstep switch` and decodes what it prints, whatever its exit code.
func (s *Switcher) verb(ctx context.Context, result any, back bool, flags ...string) error {
	args := append([]string{"switch", "--config", s.New.Config, "--mirror", "bench", "--json", fmt.Sprintf("--back=%t", back)}, flags...)
	var said strings.Builder
	cmd := exec.CommandContext(ctx, s.program, args...)
	cmd.Stderr = &said
	out, failed := cmd.Output()
	if err := json.Unmarshal(out, result); err != nil {
		return fmt.Errorf("lockstep %s: %w\n%s", strings.Join(args, " "), errors.Join(failed, err), said.String())
	}
	return nil
}

// AwaitReady waits until `lockstep switch --check` says yes to a pause of that length.
func (s *Switcher) AwaitReady(ctx context.Context, back bool, maxPause time.Duration) error {
	var check struct {
		Ready   bool   `json:"ready"`
		Verdict string `json:"verdict"`
	}
	for pause := 200 * time.Millisecond; ; pause = min(pause*3/2, 2*time.Second) {
		err := s.verb(ctx, &check, back, "--check", "--max-pause", maxPause.String())
		if check.Ready {
			return nil
		}
		if over := errors.Join(s.Old.Ended(), s.New.Ended(), lab.Sleep(ctx, pause)); over != nil {
			return fmt.Errorf("%s: %w", check.Verdict, errors.Join(over, err))
		}
	}
}

// Attempt is what the bench reads of `lockstep switch --json`, which is the same in every release.
type Attempt struct {
	Outcome     string `json:"outcome"` // "switched", "given_up" or "refused"
	Why         string `json:"why"`
	PauseMillis int64  `json:"pause_ms"`
	Steps       []struct {
		Name   string `json:"name"`
		Millis int64  `json:"ms"`
	} `json:"steps"`
	Took time.Duration `json:"-"` // by the whole command, at two sites
}

// Switch makes one attempt. The report says whether it succeeded.
func (s *Switcher) Switch(ctx context.Context, back bool, maxPause time.Duration) (r Attempt, err error) {
	err = s.verb(ctx, &r, back, "--max-pause", maxPause.String())
	return r, err
}

// Fail fails over from a source that is lost.
func (s *Switcher) Fail(ctx context.Context) (r Attempt, err error) {
	err = s.verb(ctx, &r, false, "--source-lost")
	return r, err
}

// Err says why an attempt has not moved the clients.
func (r Attempt) Err() error {
	if r.Outcome != "switched" {
		return fmt.Errorf("%s: %s", r.Outcome, r.Why)
	}
	return nil
}
