package twin

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// machine is the environment in which a test runs Lockstep's processes and commands: either the operating system, or a simulation in
// virtual time. Each process has a folder for its files.
type machine interface {
	// net returns the network that the clients and the links use.
	net() network.Net
	// reserve reserves n consecutive ports on 127.0.0.1 until the test ends, and returns the first port.
	reserve(t testing.TB, n int) (int, error)
	serve(dir string) (child, error)
	// shell runs a command line in the folder dir. It kills the command when the context ends.
	shell(ctx context.Context, dir, line string) operator.Output
}

// child is a handle on a running `lockstep serve`, through which the test signals, stops or kills it.
type child interface {
	Alive() bool
	Err() error
	Signal(os.Signal) error
	Kill() error
	Stop(limit time.Duration) error
}

// executable is the path of a built lockstep binary. It implements [machine] by running the binary as real processes of the operating
// system.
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

// childEnv returns the environment for Lockstep's processes. It makes a data race end the process at once, and turns off the race
// detector's pause of one second at exit.
func childEnv() []string { return append(os.Environ(), "GORACE=halt_on_error=1 atexit_sleep_ms=0") }

func (e executable) serve(dir string) (child, error) {
	cmd := exec.Command(string(e), "serve", "--config", servedFile)
	cmd.Dir, cmd.Env = dir, childEnv()
	return testkafka.StartProcess(cmd, filepath.Join(dir, "log"))
}

func (e executable) shell(ctx context.Context, dir, line string) operator.Output {
	cmd := exec.CommandContext(ctx, "sh", "-c", `exec "$0"`+strings.TrimPrefix(line, "lockstep"), string(e))
	var stdout, stderr strings.Builder
	cmd.Dir = dir
	cmd.Env = childEnv()
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		return operator.Output{Stderr: err.Error(), Code: -1}
	}
	return operator.Output{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
}

// simulatedMachine runs Lockstep's current code inside the test's process, on a simulated network and in virtual time. It is the [machine]
// for tests that need no built binary.
type simulatedMachine struct {
	w       *world.World
	clients *simnet.Host
	ports   int // the number of ports that are reserved so far
}

// onlySite is the simulated site of all hosts. One site is enough, because this package breaks its own relays instead of the simulated
// network's links.
const onlySite = "twin"

func (v *simulatedMachine) net() network.Net { return v.clients }

func (v *simulatedMachine) reserve(_ testing.TB, n int) (int, error) {
	lowest := 20000 + v.ports
	v.ports += n
	return lowest, nil
}

func (v *simulatedMachine) serve(dir string) (child, error) {
	return v.w.Serve(onlySite, filepath.Join(dir, servedFile), filepath.Join(dir, "log"))
}

func (v *simulatedMachine) shell(ctx context.Context, dir, line string) (out operator.Output) {
	// A command would treat the end of its context as a Ctrl-C, and clean up. To imitate a kill, the command's host is killed first.
	host := v.w.Net.Host(onlySite, "shell")
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	spare := context.AfterFunc(ctx, func() { host.Kill(); end() })
	out.Stdout, out.Stderr, out.Code = v.w.Shell(life, host, dir, line)
	if !spare() {
		out.Code = -1
	}
	return out
}
