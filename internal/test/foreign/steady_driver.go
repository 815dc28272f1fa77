package foreign

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
)

// SteadyDriver is the program that runs a test's long-running Kafka clients of one library, in a child process. Most tests use it through
// a [Steady], which collects the clients' events. A test that needs the events in a file uses it directly.
//
// The process gets its library and the input topic as arguments, and reads these commands:
//
//	start NAME ROLE BOOTSTRAP TOPIC GROUP OPTION MECHANISM USER PASSWORD AUTHORITY TRANSACTIONAL_ID PARTITIONS TICK_MS BURST FIRST PATIENT
//	stop NAME
//	close   a Producer, Pipeline or Burster waits before it sends, a Repeater before it begins a transaction, and a Transformer before
//	        it sends its offsets
//	open    the waiting clients proceed
type SteadyDriver struct {
	library string
	command []string
	log     string
	process *testkafka.Process
	input   io.Writer
}

// BuildSteadyDriver builds a library's driver, but doesn't launch it. The driver keeps its files in dir.
func BuildSteadyDriver(ctx context.Context, dir string, c Client) (*SteadyDriver, error) {
	command, err := steadyCommand(ctx, c, dir)
	if err != nil {
		return nil, err
	}
	return &SteadyDriver{library: c.Name, command: slices.Concat(command, []string{c.Name, SteadyInput})}, nil
}

func steadyCommand(ctx context.Context, c Client, dir string) ([]string, error) {
	switch c.Driver {
	case Golang:
		if c.Name != oldFranz {
			return goProgram(ctx, "./steady", filepath.Join(dir, "steady"))
		}
		src, err := moduleDir()
		if err != nil {
			return nil, err
		}
		binary := filepath.Join(dir, "steady-old")
		return []string{binary}, testkafka.Run(ctx, src, "go", "build", "-modfile=old.mod", "-tags=old", "-o", binary, "./steady")
	case Node:
		return nodeProgram(ctx, embeddedFile("node/steady.js"))
	case JavaFrameworks:
		return frameworksCommand(ctx, filepath.Join(dir, c.Name))
	}
	driver, err := c.Driver.command(ctx, filepath.Join(dir, c.Name))
	if err != nil {
		return nil, err
	}
	if c.Driver == Python || c.Driver == PythonOld {
		return []string{driver[0], "-c", embeddedFile("python/steady.py")}, nil
	}
	sources, cp := []string{"java/Steady.java"}, driver[len(driver)-2]
	version := oldKafka
	if c.Driver == Java {
		version = testkafka.DefaultVersion
		sources = append(sources, "java/SteadyShare.java", "java/SteadyCrowd.java")
	}
	classes, err := clients.CompileFor(ctx, version, cp, embeddedFiles(sources...))
	return append(driver[:len(driver)-2], cp+string(os.PathListSeparator)+classes, "Steady"), err
}

func frameworksCommand(ctx context.Context, tmp string) ([]string, error) {
	jars, err := mavenJars(ctx, "foreign-frameworks", "java/pom-frameworks.xml")
	if err != nil {
		return nil, err
	}
	args, err := smallJVM(testkafka.DefaultVersion, tmp)
	if err != nil {
		return nil, err
	}
	classes, err := clients.Compile(ctx, jars, embeddedFiles("java/Steady.java", "java/SteadyFramework.java"))
	return append(args, jars+string(os.PathListSeparator)+classes, "SteadyFramework"), err
}

// Launch starts the process, which runs until Kill is called or ctx ends. After that, Launch may be called again. The process appends the
// library's own messages to the file log. It writes each event to the file events in one piece, after its client's name. If events is nil,
// the events go to the log too.
func (d *SteadyDriver) Launch(ctx context.Context, events *os.File, log string) (err error) {
	cmd := testkafka.Command(ctx, d.command[0], d.command[1:]...)
	if events != nil {
		cmd.Stdout = events
	}
	d.log = log
	d.input, err = cmd.StdinPipe()
	if err != nil {
		return err
	}
	d.process, err = testkafka.StartProcess(cmd, log)
	return err
}

func (d *SteadyDriver) send(words ...any) error {
	if _, err := fmt.Fprintln(d.input, words...); err != nil {
		log, _ := os.ReadFile(d.log) // the log only adds detail to the error
		return fmt.Errorf("foreign: %s has ended: %w: %s", d.library, err, testkafka.Tail(string(log), 30))
	}
	return nil
}

// Start starts a client.
func (d *SteadyDriver) Start(a Actor) error {
	return d.send("start", a.Name, a.Role, a.Bootstrap, cmp.Or(a.Topic, "-"), cmp.Or(a.Group, "-"), cmp.Or(a.Option, "-"),
		cmp.Or(a.Login.Mechanism, "-"), cmp.Or(a.Login.User, "-"), cmp.Or(a.Login.Password, "-"), cmp.Or(a.Login.Authority, "-"),
		cmp.Or(a.TransactionalID, a.Name), a.Partitions, a.Tick.Milliseconds(), a.Burst, a.First, a.Patient)
}

// Stop makes a client end after its current step.
func (d *SteadyDriver) Stop(a Actor) error { return d.send("stop", a.Name) }

// SetProceed sets whether the clients may proceed. While proceed is false, each client waits at a fixed step of its work. A test can so
// inject a fault while every client is at a known step.
func (d *SteadyDriver) SetProceed(proceed bool) error {
	return d.send(map[bool]string{true: "open", false: "close"}[proceed])
}

// Err returns an error if the process has failed since its launch.
func (d *SteadyDriver) Err() error {
	if d.process == nil || d.process.Err() == nil {
		return nil
	}
	return fmt.Errorf("foreign: %s has ended: %w", d.library, d.process.Err())
}

// Kill ends the process, if there is one, and waits for its end.
func (d *SteadyDriver) Kill() {
	if d.process != nil {
		_ = d.process.Kill() // it fails only for a process that isn't ours
		d.process = nil
	}
}
