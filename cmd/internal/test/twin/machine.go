package twin

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// machine runs Lockstep's processes and command lines. Each process has a folder with its files.
type machine interface {
	// net is the network of the clients and the links.
	net() network.Net
	// reserve returns the first of n ports on 127.0.0.1, which are the caller's until the test ends.
	reserve(t testing.TB, n int) (int, error)
	serve(dir string) (child, error)
	// shell kills the command when the context ends.
	shell(ctx context.Context, dir, line string) output
}

// child is a running `lockstep serve`.
type child interface {
	Alive() bool
	Err() error
	Signal(os.Signal) error
	Kill() error
	Stop(limit time.Duration) error
}

// executable is the path of a lockstep, which the operating system runs.
type executable string

func (executable) net() network.Net { return network.OS{} }

func (executable) reserve(t testing.TB, n int) (int, error) {
	ports, err := testkafka.ReservePorts(n)
	if err != nil {
		return 0, err
	}
	t.Cleanup(ports.Release)
	return ports.First, nil
}

// childEnv makes a data race end the process at once, and spares each command the race detector's second at its exit.
func childEnv() []string { return append(os.Environ(), "GORACE=halt_on_error=1 atexit_sleep_ms=0") }

func (e executable) serve(dir string) (child, error) {
	cmd := exec.Command(string(e), "serve", "--config", served)
	cmd.Dir, cmd.Env = dir, childEnv()
	return testkafka.StartProcess(cmd, filepath.Join(dir, "log"))
}

func (e executable) shell(ctx context.Context, dir, line string) output {
	cmd := exec.CommandContext(ctx, "sh", "-c", `exec "$0"`+strings.TrimPrefix(line, "lockstep"), string(e))
	var stdout, stderr strings.Builder
	cmd.Dir = dir
	cmd.Env = childEnv()
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		return output{stderr: err.Error(), code: -1}
	}
	return output{stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

// virtual runs today's code in a world.
type virtual struct {
	w       *world.World
	clients *simnet.Host
	ports   int // how many are reserved
}

// onlySite holds all hosts, because the twin breaks its own links and not the world's.
const onlySite = "twin"

func (v *virtual) net() network.Net { return v.clients }

func (v *virtual) reserve(_ testing.TB, n int) (int, error) {
	lowest := 20000 + v.ports
	v.ports += n
	return lowest, nil
}

func (v *virtual) serve(dir string) (child, error) {
	return v.w.Serve(onlySite, filepath.Join(dir, served), filepath.Join(dir, "log"))
}

func (v *virtual) shell(ctx context.Context, dir, line string) (out output) {
	// A command would take the end of its context for a Ctrl-C, so it must lose its host first.
	host := v.w.Net.Host(onlySite, "shell")
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	spare := context.AfterFunc(ctx, func() { host.Kill(); end() })
	out.stdout, out.stderr, out.code = v.w.Shell(life, host, dir, line)
	if !spare() {
		out.code = -1
	}
	return out
}
