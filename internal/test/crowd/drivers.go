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

// Drivers are the processes in which clients run. A Crowd judges what they say, and a test with rules of its own
// listens to them itself.
type Drivers struct {
	all    []*driver
	events *os.File
	unread bytes.Buffer // holds the beginning of a line
}

// driver is the process of one language.
type driver struct {
	libraries []Library
	command   []string
	log       string
	process   *testkafka.Process
	input     io.WriteCloser
}

// Run holds the drivers' arguments, which the package's comment explains.
type Run struct {
	Bootstrap         string
	Partitions, Burst int
	Tick              time.Duration
	Patient           bool
	Clients           []Spec
}

// Spec describes a client to its driver.
type Spec struct {
	Name    string
	Library Library
	Role    Role
	Topic   string
	Group   string // empty for a producer
	First   int
}

// NewDrivers builds the drivers in dir and starts nothing.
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

// Start starts the clients. The producers write at once.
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

// Tell says "write" or "rest" to the producers.
func (ds *Drivers) Tell(word string) error {
	for _, d := range ds.all {
		if _, err := fmt.Fprintln(d.input, word); err != nil {
			return fmt.Errorf("the driver of %v has ended: %w", d.libraries, err)
		}
	}
	return nil
}

// Listen passes each new event to hear. It returns the errors of hear, and those of drivers that have failed.
func (ds *Drivers) Listen(hear func(line string) error) error {
	if _, err := ds.unread.ReadFrom(ds.events); err != nil {
		return err
	}
	whole := ds.unread.Next(bytes.LastIndexByte(ds.unread.Bytes(), '\n') + 1)
	var errs []error
	for line := range strings.Lines(string(whole)) {
		errs = append(errs, hear(line))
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

// Tail returns the ends of the libraries' own logs.
func (ds *Drivers) Tail() (text string) {
	for _, d := range ds.all {
		log, _ := os.ReadFile(d.log) // a driver that never started has none
		text += fmt.Sprintf("\n--- the log of %v:\n%s", d.libraries, last(strings.Split(string(log), "\n")))
	}
	return text
}

func last(lines []string) string { return strings.Join(lines[max(0, len(lines)-25):], "\n") }
