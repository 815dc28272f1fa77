package crowd

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
)

//go:embed drivers/Crowd.java
var javaDriver []byte

//go:embed drivers/crowd.py
var pythonDriver string

// Drivers is the set of child processes, one for each programming language, in which a test's real Kafka clients run. Most tests use it
// through a [Crowd], which checks the clients' events. A test with checks of its own reads the events directly.
type Drivers struct {
	all    []*driver
	events *os.File
	unread bytes.Buffer // the beginning of a line that is not yet complete
}

// driver is a child process that runs a test's Kafka clients of one programming language.
type driver struct {
	libraries []Library
	command   []string
	log       string
	process   *testkafka.Process
	input     io.WriteCloser
}

// Run holds the arguments with which the processes of a test's Kafka clients are started: the bootstrap address, the rate of writing and
// the list of clients. The package's comment explains each argument.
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

// NewDrivers builds the drivers' programs in dir, but doesn't start them.
func NewDrivers(ctx context.Context, dir string) (*Drivers, error) {
	java, javaErr := clients.JavaProgram(ctx, dir, "Crowd", javaDriver)
	python, pythonErr := clients.PythonProgram(ctx, pythonDriver)
	golang, goErr := foreign.GoProgram(ctx, "./crowd", filepath.Join(dir, "crowd"))
	if err := errors.Join(javaErr, pythonErr, goErr); err != nil {
		return nil, err
	}
	events, err := os.Create(filepath.Join(dir, "events.log"))
	if err != nil {
		return nil, err
	}
	return &Drivers{events: events, all: []*driver{
		{libraries: []Library{Java}, command: java, log: filepath.Join(dir, "java.log")},
		{libraries: []Library{Librdkafka, KafkaPython}, command: python, log: filepath.Join(dir, "python.log")},
		{libraries: []Library{Franz, Sarama}, command: golang, log: filepath.Join(dir, "go.log")},
	}}, nil
}

// Start starts the clients. The producers begin to write at once.
func (ds *Drivers) Start(r Run) (err error) {
	for _, d := range ds.all {
		args := slices.Concat(d.command, []string{
			ds.events.Name(), r.Bootstrap, strconv.Itoa(r.Partitions), fmt.Sprint(r.Tick.Milliseconds()), strconv.Itoa(r.Burst),
		})
		for _, s := range r.Clients {
			if slices.Contains(d.libraries, s.Library) {
				args = append(args, fmt.Sprintf("%s,%s,%s,%s,%s,%d", s.Name, s.Library, s.Role, s.Topic, s.Group, s.First))
			}
		}
		cmd := exec.Command(args[0], args[1:]...)
		if r.Patient {
			cmd.Env = append(os.Environ(), "CROWD_PATIENT=1")
		}
		d.input, err = cmd.StdinPipe()
		if err != nil {
			return err
		}
		d.process, err = testkafka.StartProcess(cmd, d.log)
		if err != nil {
			return err
		}
	}
	return nil
}

// Send sends the command "write" or "rest" to all producers.
func (ds *Drivers) Send(command string) error {
	for _, d := range ds.all {
		if _, err := fmt.Fprintln(d.input, command); err != nil {
			return fmt.Errorf("the driver of %v has ended: %w", d.libraries, err)
		}
	}
	return nil
}

// ReadEvents passes each new event of the clients to handle. It returns the errors of handle, and an error for each driver that has failed.
func (ds *Drivers) ReadEvents(handle func(line string) error) error {
	if _, err := ds.unread.ReadFrom(ds.events); err != nil {
		return err
	}
	whole := ds.unread.Next(bytes.LastIndexByte(ds.unread.Bytes(), '\n') + 1)
	var errs []error
	for line := range strings.Lines(string(whole)) {
		errs = append(errs, handle(line))
	}
	for _, d := range ds.all {
		if d.process != nil && d.process.Err() != nil {
			errs = append(errs, fmt.Errorf("the driver of %v has ended: %w", d.libraries, d.process.Err()))
		}
	}
	return errors.Join(errs...)
}

// Close kills the clients.
func (ds *Drivers) Close() {
	for _, d := range ds.all {
		if d.process != nil {
			_ = d.process.Kill()
		}
	}
	_ = ds.events.Close()
}

// Tail returns the last lines of the libraries' own logs.
func (ds *Drivers) Tail() (text string) {
	for _, d := range ds.all {
		log, _ := os.ReadFile(d.log) // a driver that never started has no log
		text += fmt.Sprintf("\n--- the log of %v:\n%s", d.libraries, last(strings.Split(string(log), "\n")))
	}
	return text
}

func last(lines []string) string { return strings.Join(lines[max(0, len(lines)-25):], "\n") }
