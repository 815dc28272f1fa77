package e2e

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Program is a way to run lockstep commands, including `lockstep serve`, for a test. It is either a built executable ([Binary]), or the
// current code inside the test's process, in virtual time.
type Program interface {
	// Prepare makes the program ready to run one more instance, and returns 16 ports for that instance.
	Prepare(t testing.TB) *testkafka.Ports
	// Serve starts `lockstep serve`, and appends its output to a file.
	Serve(t testing.TB, config, log string) (Process, error)
	// Run runs any command other than serve, and waits until the command ends.
	Run(ctx context.Context, t testing.TB, args []string, stdout, stderr io.Writer) (code int, err error)
}

// Process is a handle on a running `lockstep serve`, through which a test signals, stops or kills it.
type Process interface {
	Alive() bool
	Err() error
	Signal(os.Signal) error
	Kill() error
	Stop(limit time.Duration) error
}

// Prepare builds the executable now, so that no test counts the build as part of an instance's start-up time.
func (b *Binary) Prepare(t testing.TB) *testkafka.Ports {
	t.Helper()
	b.Path(t)
	ports, err := testkafka.ReservePorts(16)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(ports.Release)
	return ports
}

// Serve starts `lockstep serve` as a process that exits at its first data race.
func (b *Binary) Serve(t testing.TB, config, log string) (Process, error) {
	cmd := exec.Command(b.Path(t), "serve", "--config", config)
	cmd.Env = append(os.Environ(), "GORACE=halt_on_error=1")
	return testkafka.StartProcess(cmd, log)
}

// Run returns an error only if the binary could not be started.
func (b *Binary) Run(ctx context.Context, t testing.TB, args []string, stdout, stderr io.Writer) (int, error) {
	cmd := exec.CommandContext(ctx, b.Path(t), args...)
	cmd.Stdout, cmd.Stderr = stdout, stderr
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode(), nil
	}
	return 0, err
}

// binary returns the path of the executable. Only tests that need a real process may call it.
func (l *Lockstep) binary() string { return l.program.(*Binary).Path(l.t) }
