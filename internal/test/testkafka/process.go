package testkafka

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

// Process is a child process of a test, such as a broker, that the kernel kills when the test's process dies.
//
// The goroutine that starts the child stays locked to its OS thread until the child ends. The reason is that the kernel sends the
// parent-death signal when the thread that forked the child ends, even if the parent process lives on.
type Process struct {
	cmd  *exec.Cmd
	done chan struct{} // closed when the child has been reaped
	err  error         // the result of Wait; read it only after done is closed
}

// Done returns a channel that is closed when the child has ended.
func (p *Process) Done() <-chan struct{} { return p.done }

// Err returns the error with which the child has ended. It returns nil while the child is running, and after exit code 0.
func (p *Process) Err() error {
	if p.Alive() {
		return nil
	}
	return p.err
}

// StartProcess runs cmd with its output appended to logPath. If cmd.Stdout is set, only standard error goes there.
func StartProcess(cmd *exec.Cmd, logPath string) (*Process, error) {
	out, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("testkafka: log file: %w", err)
	}
	cmd.Stderr = out
	if cmd.Stdout == nil {
		cmd.Stdout = out
	}
	cmd.SysProcAttr = ChildAttr()
	p := &Process{cmd: cmd, done: make(chan struct{})}
	started := make(chan error)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer close(p.done)
		defer func() { _ = out.Close() }()
		err := cmd.Start()
		started <- err
		if err == nil {
			p.err = cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		return nil, fmt.Errorf("testkafka: start %s: %w", cmd.Path, err)
	}
	return p, nil
}

// Pid returns the child's process id.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Alive reports whether the child is still running.
func (p *Process) Alive() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// WhileAlive wraps a check for [await.Poll.For], so that a failed check is not retried once the child has ended.
func (p *Process) WhileAlive(check func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		err := check(ctx)
		if err != nil && !p.Alive() {
			return await.Permanent(errors.Join(err, fmt.Errorf("%s has ended: see its log", filepath.Base(p.cmd.Path)), p.err))
		}
		return err
	}
}

// Signal sends s to the child. It is no error if the child has already ended. os.Process tracks whether the child was reaped, so the signal
// never reaches another program that has reused the pid.
func (p *Process) Signal(s os.Signal) error {
	if err := p.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("testkafka: signal pid %d: %w", p.Pid(), err)
	}
	return nil
}

// Kill sends SIGKILL, and waits until the child has ended. It also works on a suspended process.
func (p *Process) Kill() error {
	if err := p.Signal(syscall.SIGKILL); err != nil {
		return err
	}
	<-p.done
	return nil
}

// Stop sends SIGTERM, and waits until the child has ended. If the child doesn't end within timeout, Stop kills it and returns an error.
func (p *Process) Stop(timeout time.Duration) error {
	if err := p.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	t := time.NewTimer(timeout)
	defer t.Stop()
	select {
	case <-p.done:
		return nil
	case <-t.C:
		return errors.Join(fmt.Errorf("testkafka: pid %d did not stop in %v and was killed", p.Pid(), timeout), p.Kill())
	}
}
