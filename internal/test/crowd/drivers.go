package crowd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
)

// Drivers is the set of child processes, one for each client library, in which a test's real Kafka clients run. Most tests use it through
// a [Crowd], which checks the clients' events. A test with checks of its own reads the events directly.
type Drivers struct {
	dir     string
	all     map[Library]*foreign.SteadyDriver
	running map[string]Spec // the clients that have not yet reported that they have stopped, by name
	events  *os.File
	unread  bytes.Buffer // the beginning of a line that is not yet complete
}

// Run describes the Kafka clients that a test starts together: their bootstrap address, the rate of writing and the list of clients.
// [foreign.Actor] explains the fields.
type Run struct {
	Bootstrap         string
	Partitions, Burst int
	Tick              time.Duration
	Patient           bool
	Clients           []Spec
}

// Spec describes one Kafka producer or consumer to the child process that runs it.
type Spec struct {
	Name    string
	Library Library
	Role    Role
	Topic   string
	Group   string // empty for a producer
	First   int
}

func (r Run) actor(s Spec) foreign.Actor {
	role := foreign.Member
	if s.Group == "" {
		role = foreign.Burster
	}
	return foreign.Actor{
		Name:            s.Name,
		Role:            role,
		Option:          s.Role.option(),
		Bootstrap:       r.Bootstrap,
		Topic:           s.Topic,
		Group:           s.Group,
		TransactionalID: s.Topic + "-" + s.Name,
		Partitions:      r.Partitions,
		Tick:            r.Tick,
		Burst:           r.Burst,
		First:           s.First,
		Patient:         r.Patient,
	}
}

// NewDrivers builds the drivers' programs in dir, but doesn't start them.
func NewDrivers(ctx context.Context, dir string) (ds *Drivers, err error) {
	ds = &Drivers{dir: dir, all: map[Library]*foreign.SteadyDriver{}, running: map[string]Spec{}}
	for _, l := range libraries() {
		ds.all[l], err = foreign.BuildSteadyDriver(ctx, dir, l.client())
		if err != nil {
			return nil, err
		}
	}
	ds.events, err = os.Create(filepath.Join(dir, "events.log"))
	if err != nil {
		return nil, err
	}
	return ds, nil
}

func (ds *Drivers) log(l Library) string { return filepath.Join(ds.dir, string(l)+".log") }

// Start starts the clients. The producers begin to write at once.
func (ds *Drivers) Start(r Run) error {
	// All processes append to one file, so that its lines are in the order in which the events were reported.
	events, err := os.OpenFile(ds.events.Name(), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer func() { _ = events.Close() }() // the child processes have their own file descriptors
	for l, d := range ds.all {
		if err := d.Launch(context.Background(), events, ds.log(l)); err != nil { // Close ends the process
			return err
		}
	}
	for _, s := range r.Clients {
		if err := ds.all[s.Library].Start(r.actor(s)); err != nil {
			return err
		}
		ds.running[s.Name] = s
	}
	return nil
}

// SetWriting pauses all producers, or lets them write again.
func (ds *Drivers) SetWriting(writing bool) error {
	for _, d := range ds.all {
		if err := d.SetProceed(writing); err != nil {
			return err
		}
	}
	return nil
}

// stopClients tells all clients to close.
func (ds *Drivers) stopClients() error {
	for name, s := range ds.running {
		if err := ds.all[s.Library].Stop(foreign.Actor{Name: name}); err != nil {
			return err
		}
	}
	return nil
}

// runningClients returns a message for each client that has not yet reported that it has stopped.
func (ds *Drivers) runningClients() (open []string) {
	for name := range ds.running {
		open = append(open, name+" still runs")
	}
	return open
}

// ReadEvents passes each new event of the clients to handle, after its client's name. It returns the errors of handle, and an error for
// each driver that has failed.
func (ds *Drivers) ReadEvents(handle func(line string) error) error {
	if _, err := ds.unread.ReadFrom(ds.events); err != nil {
		return err
	}
	whole := ds.unread.Next(bytes.LastIndexByte(ds.unread.Bytes(), '\n') + 1)
	var errs []error
	for line := range strings.Lines(string(whole)) {
		if name, event, _ := strings.Cut(line, " "); event == "STOPPED\n" {
			delete(ds.running, name)
		} else {
			errs = append(errs, handle(line))
		}
	}
	for _, d := range ds.all {
		errs = append(errs, d.Err())
	}
	return errors.Join(errs...)
}

func (ds *Drivers) kill() {
	for _, d := range ds.all {
		d.Kill()
	}
}

// Close kills the clients.
func (ds *Drivers) Close() {
	ds.kill()
	_ = ds.events.Close()
}

// Tail returns the last lines of the libraries' own logs.
func (ds *Drivers) Tail() (text string) {
	for _, l := range libraries() {
		log, _ := os.ReadFile(ds.log(l)) // a driver that never started has no log
		text += fmt.Sprintf("\n--- the log of %s:\n%s", l, last(strings.Split(string(log), "\n")))
	}
	return text
}

func last(lines []string) string { return strings.Join(lines[max(0, len(lines)-25):], "\n") }
