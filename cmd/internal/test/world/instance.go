package world

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// Instance is one run of `lockstep serve` inside the test process, on a simulated host. A test uses it to reload, freeze, shut down or kill
// the instance.
type Instance struct {
	host   *simnet.Host
	log    *os.File
	cancel context.CancelFunc
	reload chan os.Signal
	ready  chan struct{}
	done   chan struct{}
	err    error
}

// Serve starts an instance on a new host that is named after the instance's id. The instance appends its log to logFile, and is killed when
// w ends.
func (w *World) Serve(site, configFile, logFile string) (*Instance, error) {
	return w.serve(func(id string) *simnet.Host { return w.Net.Host(site, id) }, configFile, logFile)
}

// ServeOn is like [World.Serve], but on the machine with the address ip. The file may then listen on 0.0.0.0 and 127.0.0.1.
func (w *World) ServeOn(site, ip, configFile, logFile string) (*Instance, error) {
	return w.serve(func(id string) *simnet.Host { return w.Net.HostOn(site, id, ip) }, configFile, logFile)
}

func (w *World) serve(newHost func(id string) *simnet.Host, configFile, logFile string) (*Instance, error) {
	c, err := config.Load(configFile)
	if err != nil {
		return nil, err
	}
	log, err := os.OpenFile(logFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	i := &Instance{
		host:   newHost(c.Instance.ID),
		log:    log,
		reload: make(chan os.Signal, 1),
		ready:  make(chan struct{}),
		done:   make(chan struct{}),
	}
	ctx, cancel := context.WithCancel(network.With(context.Background(), i.host))
	i.cancel = cancel
	audited := &auditedLog{to: log, end: cancel}
	go func() {
		defer close(i.done)
		i.err = app.Run(ctx, c, app.Options{LogTo: audited, Ready: i.ready, Reload: &app.Reload{Path: configFile, Now: i.reload}})
		i.err = errors.Join(i.err, audited.err())
		i.host.Kill()
		_ = log.Close()
	}()
	w.Cleanup(func() {
		_ = i.Kill()
		if err := audited.err(); err != nil {
			w.Errorf("%s: %v", c.Instance.ID, err)
		}
	})
	return i, nil
}

// auditedLog is a log writer that ends the instance, as a panic would, when Lockstep logs that its periodic audit has found missed work.
// The audit then does that work itself, so no other check could detect that a wake-up was missing.
type auditedLog struct {
	to    io.Writer
	end   func()
	found atomic.Pointer[string]
}

func (l *auditedLog) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("an audit has found work")) && l.found.CompareAndSwap(nil, new(string(line))) {
		l.end()
	}
	return l.to.Write(line)
}

func (l *auditedLog) err() error {
	if line := l.found.Load(); line != nil {
		return errors.New(*line)
	}
	return nil
}

// AwaitReady waits until the instance serves clients. It returns an error if the instance ends first, or if the wait takes longer than
// limit.
func (i *Instance) AwaitReady(limit time.Duration) error {
	select {
	case <-i.ready:
		return nil
	case <-i.done:
		return errors.Join(errors.New("it has ended"), i.err)
	case <-time.After(limit):
		return errors.New("it is not ready in time")
	}
}

// Alive reports whether the instance is still running.
func (i *Instance) Alive() bool {
	select {
	case <-i.done:
		return false
	default:
		return true
	}
}

// Err returns the error with which the instance has ended. Call it only after the instance has ended.
func (i *Instance) Err() error { return i.err }

// Signal makes the instance reload its configuration file, as SIGHUP does.
func (i *Instance) Signal(s os.Signal) error {
	select {
	case i.reload <- s:
	default:
	}
	return nil
}

// SetFrozen suspends or resumes the instance's network traffic, to simulate SIGSTOP or SIGCONT.
func (i *Instance) SetFrozen(frozen bool) { i.host.SetFrozen(frozen) }

// Kill simulates SIGKILL. The instance's goroutines end a little later, but can no longer use the network or write to the log.
func (i *Instance) Kill() error {
	i.host.Kill()
	_ = i.log.Close()
	i.cancel()
	return nil
}

// Stop shuts the instance down, as SIGTERM does. If that takes longer than limit, Stop kills the instance and returns an error.
func (i *Instance) Stop(limit time.Duration) error {
	i.cancel()
	select {
	case <-i.done:
		return nil
	case <-time.After(limit):
		return errors.Join(errors.New("it has not ended"), i.Kill())
	}
}

// Shell runs a command line that begins with "lockstep " on a simulated host, as a shell would in the folder dir, which has a
// lockstep.yaml. Of a shell's syntax, it supports only single quotes and backslashes.
func (w *World) Shell(ctx context.Context, on *simnet.Host, dir, line string) (stdout, stderr string, code int) {
	args := splitWords(line)[1:]
	if !slices.Contains(args, "--config") && !slices.Contains(args, "--admin") {
		args = append(args, "--config", "lockstep.yaml")
	}
	// All simulations share the process's working directory, so relative paths are resolved against dir.
	for i := 1; i < len(args); i++ {
		if slices.Contains([]string{"--config", "--input", "--output"}, args[i-1]) && !filepath.IsAbs(args[i]) {
			args[i] = filepath.Join(dir, args[i])
		}
	}
	var out, problems bytes.Buffer
	code = w.main(network.With(ctx, on), args, &out, &problems)
	return out.String(), problems.String(), code
}

func splitWords(line string) (all []string) {
	var word strings.Builder
	var begun, quoted, escaped bool
	for _, c := range line + " " {
		switch {
		case escaped:
			word.WriteRune(c)
			escaped = false
		case c == '\'':
			begun, quoted = true, !quoted
		case c == '\\' && !quoted:
			begun, escaped = true, true
		case c != ' ' || quoted:
			word.WriteRune(c)
			begun = true
		case begun:
			all, begun = append(all, word.String()), false
			word.Reset()
		}
	}
	return all
}
