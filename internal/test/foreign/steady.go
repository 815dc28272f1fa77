package foreign

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
)

// SteadyInput is the topic that all clients of a [Steady] read. Its values are numbers. Only the roles Plain and Pipeline can read several
// partitions.
const SteadyInput = "in"

// Role is the workload that a long-running Kafka client in a test repeats until it is stopped, such as producing, or reading in a group.
type Role string

// These are the roles. After an error, a transactional client aborts its transaction, or creates a new producer if it can't abort.
const (
	// Producer writes a number each second. It doesn't wait for the responses, if its library can send asynchronously.
	Producer Role = "produce"
	// Transactor writes a number in a transaction every two seconds.
	Transactor Role = "transact"
	// Transformer copies the input topic, and commits the input's offsets in the same transaction. After an error, it resumes from its
	// group's committed offsets.
	Transformer Role = "transform"
	// Reader reads the input topic from the beginning, in a consumer group.
	Reader Role = "read"
	// Plain reads the input topic from the end, in a consumer group. It handles no errors, and is restarted after each error.
	//
	// Actor.Option sets how it commits: by "hand", by "timer" or "never". In Java and librdkafka, "cooperative" and "static" are variants
	// of "timer". The prefix "kip848-" sets group.protocol=consumer.
	Plain Role = "plain"
	// Pipeline reads like Plain, writes each number to Actor.Topic, and commits when the write is acknowledged. Each ERROR event of a
	// Pipeline would have ended a real application.
	//
	// Actor.Option can combine words, as in "cooperative-hand". In Java, a Pipeline has no rebalance listener, and has two more ways to
	// commit. With "offsets", it passes explicit offsets to the commit. With "transaction", it aborts after an error, and returns to the
	// committed offsets.
	Pipeline Role = "pipeline"
	// Sharer reads the input in a share group.
	Sharer Role = "share"
	// OffsetLister requests the input topic's latest offset once.
	OffsetLister Role = "latest"
)

// Actor describes one long-running Kafka client that a test starts in a real client library. The client has the library's default settings,
// except for what its option, its login and its role require.
type Actor struct {
	// Name is also the client id and the transactional id.
	Name string
	// Library is the Name of a [Client].
	Library                 string
	Role                    Role
	Bootstrap, Topic, Group string
	// Option varies the role. It is "all" for acks=all, "idempotent", or "deadline", with which franz-go gives a record 4 s. For a
	// Transactor, Option is the step before which [Steady.SetProceed] can make it wait: "send" or "commit". With "no-rebootstrap",
	// librdkafka has metadata.recovery.strategy=none.
	Option string
	Login  Login
}

// Login holds the SASL credentials of a long-running Kafka client in a test. The zero value means no login. No field may contain white
// space or quotes.
type Login struct {
	// Mechanism is "PLAIN" or "SCRAM-SHA-512".
	Mechanism      string
	User, Password string
	// Authority is a PEM file with the certificate to trust. Without it, the login has no TLS.
	Authority string
}

// Event is one line of output in which a long-running Kafka client in a test reports what it did, or an error. The field What is the first
// word of one of these lines:
//
//	SENT NUMBER          the client has passed a record to its library
//	ACKED NUMBER         the record is acknowledged, or its transaction is committed
//	FAILED NUMBER text   the write of the record has failed
//	GOT NUMBER           the client has read a record
//	ASSIGNED             a Plain client has completed a rebalance
//	END NUMBER           an OffsetLister has got this offset
//	ERROR text           any other call has failed
//	REPLACED text        the client's producer can't continue
//	WAITS                the client waits until SetProceed lets it proceed
//	STOPPED              the client has stopped
type Event struct {
	At     time.Time
	What   string
	Number int
	Text   string
}

// SteadyClients returns [Clients], and also an old franz-go that reuses a failed batch's sequence numbers for other records.
func SteadyClients() []Client {
	return append(Clients(), Client{Name: oldFranz, Library: "franz-go 1.20.6 (Go)", Driver: Golang, Cases: []Case{Produce, Group, Txn}})
}

const oldFranz = "franz-go-old"

// Frameworks returns the libraries that are built on kafka-clients 4.3.1. They support only the role Pipeline.
func Frameworks() []Client {
	return []Client{
		{Name: "reactor-kafka", Library: "reactor-kafka 1.3.25", Driver: JavaFrameworks},
		{Name: "spring", Library: "Spring for Apache Kafka 4.2.0", Driver: JavaFrameworks},
	}
}

// Steady is a set of child processes, one for each client library, that run slow Kafka clients for the whole length of a test. It starts
// and stops the clients, and collects their events.
//
// A process gets its library and the input topic as arguments, and reads these commands:
//
//	start NAME ROLE BOOTSTRAP TOPIC GROUP OPTION MECHANISM USER PASSWORD AUTHORITY
//	stop NAME
//	close   a Producer or Pipeline waits before it sends, and a Transformer before it sends its offsets
//	open    the waiting clients proceed
type Steady struct {
	dir     string
	stdin   map[string]io.WriteCloser
	running sync.WaitGroup

	mu     sync.Mutex
	events map[string][]Event
}

// StartSteady starts one process for each library. The processes run until Close is called, and keep their files and logs in dir.
func StartSteady(ctx context.Context, dir string, libraries []Client) (*Steady, error) {
	s := &Steady{dir: dir, stdin: map[string]io.WriteCloser{}, events: map[string][]Event{}}
	for _, c := range libraries {
		if err := s.launch(ctx, c); err != nil {
			s.Close()
			return nil, fmt.Errorf("foreign: %s: %w", c.Name, err)
		}
	}
	return s, nil
}

func (s *Steady) launch(ctx context.Context, c Client) error {
	args, err := steadyCommand(ctx, c, s.dir)
	if err != nil {
		return err
	}
	log, err := os.Create(s.Log(c.Name))
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }() // the child process has its own file descriptor
	cmd := testkafka.Command(ctx, args[0], append(args[1:], c.Name, SteadyInput)...)
	cmd.Stderr = log
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	s.stdin[c.Name] = in
	s.running.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			s.addEvent(lines.Text())
		}
		_ = cmd.Wait() // if the process ends early, the next command to it fails
	})
	return nil
}

func steadyCommand(ctx context.Context, c Client, dir string) ([]string, error) {
	switch c.Driver {
	case Golang:
		if c.Name != oldFranz {
			return GoProgram(ctx, "./steady", filepath.Join(dir, "steady"))
		}
		src, err := moduleDir()
		if err != nil {
			return nil, err
		}
		binary := filepath.Join(dir, "steady-old")
		return []string{binary}, testkafka.Run(ctx, src, "go", "build", "-modfile=old.mod", "-tags=old", "-o", binary, "./steady")
	case Node:
		return NodeProgram(ctx, embeddedFile("node/steady.js"))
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
	if c.Has(Share) {
		sources = append(sources, "java/SteadyShare.java")
	}
	classes, err := clients.Compile(ctx, cp, embeddedFiles(sources...))
	return append(driver[:len(driver)-2], cp+string(os.PathListSeparator)+classes, "Steady"), err
}

func frameworksCommand(ctx context.Context, tmp string) ([]string, error) {
	jars, err := mavenJars(ctx, "foreign-frameworks", "java/pom-frameworks.xml")
	if err != nil {
		return nil, err
	}
	args, err := smallJVM(tmp)
	if err != nil {
		return nil, err
	}
	classes, err := clients.Compile(ctx, jars, embeddedFiles("java/Steady.java", "java/SteadyFramework.java"))
	return append(args, jars+string(os.PathListSeparator)+classes, "SteadyFramework"), err
}

func (s *Steady) addEvent(line string) {
	name, rest, _ := strings.Cut(line, " ")
	e := Event{At: time.Now()}
	e.What, e.Text, _ = strings.Cut(rest, " ")
	first, rest, _ := strings.Cut(e.Text, " ")
	if n, err := strconv.Atoi(first); err == nil {
		e.Number, e.Text = n, rest
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.events[name] = append(s.events[name], e)
}

// Log returns the path of the file with a library's own log messages.
func (s *Steady) Log(library string) string { return filepath.Join(s.dir, library+".log") }

func (s *Steady) send(library string, words ...any) error {
	if _, err := fmt.Fprintln(s.stdin[library], words...); err != nil {
		log, _ := os.ReadFile(s.Log(library)) // the log only adds detail to the error
		return fmt.Errorf("foreign: %s has ended: %w: %s", library, err, testkafka.Tail(string(log), 30))
	}
	return nil
}

// Start starts a client.
func (s *Steady) Start(a Actor) error {
	return s.send(a.Library, "start", a.Name, a.Role, a.Bootstrap, cmp.Or(a.Topic, "-"), cmp.Or(a.Group, "-"), cmp.Or(a.Option, "-"),
		cmp.Or(a.Login.Mechanism, "-"), cmp.Or(a.Login.User, "-"), cmp.Or(a.Login.Password, "-"), cmp.Or(a.Login.Authority, "-"))
}

// Stop makes a client end after its current step.
func (s *Steady) Stop(a Actor) error { return s.send(a.Library, "stop", a.Name) }

// SetProceed sets whether the clients of a library may proceed. While proceed is false, each client waits at a fixed step of its work. A
// test can so inject a fault while every client is at a known step.
func (s *Steady) SetProceed(library string, proceed bool) error {
	return s.send(library, map[bool]string{true: "open", false: "close"}[proceed])
}

// Events returns the events that a client has reported so far.
func (s *Steady) Events(a Actor) []Event {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clip(s.events[a.Name])
}

// Close ends all processes.
func (s *Steady) Close() {
	for _, in := range s.stdin {
		_ = in.Close()
	}
	s.running.Wait()
}
