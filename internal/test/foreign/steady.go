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

// SteadyInput is the topic that all steady clients read. Its values are numbers. Only Plain and Pipeline can read several partitions.
const SteadyInput = "in"

// Role is what a steady client does until it is stopped.
type Role string

// The roles. After an error, a transactional one aborts, or makes a new producer if it can't.
const (
	// Producer writes a number each second. It doesn't wait for the answers, if its library has a way not to.
	Producer Role = "produce"
	// Transactor commits a number every two seconds.
	Transactor Role = "transact"
	// Transformer copies the input, with its offsets in the transaction. After an error it begins again at those of its group.
	Transformer Role = "transform"
	// Reader reads the input in a group, from its beginning.
	Reader Role = "read"
	// Plain reads the input in a group from its end, and handles no error: it is started again. Its Option says whether it commits by
	// "hand", by "timer" or "never". In Java and librdkafka, "cooperative" and "static" are variants of "timer".
	// The prefix "kip848-" sets group.protocol=consumer.
	Plain Role = "plain"
	// Pipeline is a Plain that writes each number to its Topic, and commits when that is acknowledged. Its ERROR would have ended an
	// application. Words combine in its Option, as in "cooperative-hand". Java's has no rebalance listener, and two more ways to
	// commit: "offsets" names them, and "transaction" aborts and goes back to the committed offsets after an error.
	Pipeline Role = "pipeline"
	// Sharer reads the input in a share group.
	Sharer Role = "share"
	// Asker asks once for the input's latest offset.
	Asker Role = "latest"
)

// Actor is a steady client. It has its library's defaults, but for its Option, its Login and what its role needs.
type Actor struct {
	// Name is also its client id and its transactional id.
	Name string
	// Library is the Name of a Client.
	Library                 string
	Role                    Role
	Bootstrap, Topic, Group string
	// Option is "all" for acks=all, "idempotent", or "deadline", with which franz-go gives a record 4 s. A Transactor's is its
	// gate, "send" or "commit". With "no-rebootstrap", librdkafka has metadata.recovery.strategy=none.
	Option string
	Login  Login
}

// Login is an actor's SASL login. The zero value is none. No field may have white space or quotes.
type Login struct {
	// Mechanism is "PLAIN" or "SCRAM-SHA-512".
	Mechanism      string
	User, Password string
	// Authority is a PEM file with the certificate to trust. Without it, the login has no TLS.
	Authority string
}

// Event is a line that an actor has printed behind its name. What is one of these:
//
//	SENT NUMBER         it gives a record to its library
//	ACKED NUMBER        the record is acknowledged, or its transaction is committed
//	FAILED NUMBER text
//	GOT NUMBER          it has read a record
//	ASSIGNED            a Plain has been through a rebalance
//	END NUMBER          the answer that an Asker has got
//	ERROR text          any other call has failed
//	REPLACED text       its producer can't go on
//	WAITS               it stands at its gate
//	STOPPED
type Event struct {
	At     time.Time
	What   string
	Number int
	Text   string
}

// SteadyClients are Clients and a franz-go that gives a failed batch's sequence numbers to other records.
func SteadyClients() []Client {
	return append(Clients(), Client{Name: oldFranz, Library: "franz-go 1.20.6 (Go)", Driver: Golang, Cases: []Case{Produce, Group, Txn}})
}

const oldFranz = "franz-go-old"

// Frameworks are the libraries on top of kafka-clients 4.3.1. They know only the role Pipeline.
func Frameworks() []Client {
	return []Client{
		{Name: "reactor-kafka", Library: "reactor-kafka 1.3.25", Driver: JavaFrameworks},
		{Name: "spring", Library: "Spring for Apache Kafka 4.2.0", Driver: JavaFrameworks},
	}
}

// Steady runs clients that work slowly for as long as a story lasts, in one process for each library. A process gets its
// library and the input as arguments, and reads these orders:
//
//	start NAME ROLE BOOTSTRAP TOPIC GROUP OPTION MECHANISM USER PASSWORD AUTHORITY
//	stop NAME
//	close  actors wait at their gates: a Producer or Pipeline before it sends, and a Transformer before it sends its offsets
//	open
type Steady struct {
	dir     string
	orders  map[string]io.WriteCloser
	running sync.WaitGroup

	mu   sync.Mutex
	said map[string][]Event
}

// StartSteady starts the processes, which end with Close. Their files and logs go into dir.
func StartSteady(ctx context.Context, dir string, libraries []Client) (*Steady, error) {
	s := &Steady{dir: dir, orders: map[string]io.WriteCloser{}, said: map[string][]Event{}}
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
	defer func() { _ = log.Close() }() // the child has its own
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
	s.orders[c.Name] = in
	s.running.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			s.note(lines.Text())
		}
		_ = cmd.Wait() // the next order tells of an early end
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
		return NodeProgram(ctx, text("node/steady.js"))
	case JavaFrameworks:
		return frameworksCommand(ctx, filepath.Join(dir, c.Name))
	}
	driver, err := c.Driver.command(ctx, filepath.Join(dir, c.Name))
	if err != nil {
		return nil, err
	}
	if c.Driver == Python || c.Driver == PythonOld {
		return []string{driver[0], "-c", text("python/steady.py")}, nil
	}
	sources, cp := []string{"java/Steady.java"}, driver[len(driver)-2]
	if c.Has(Share) {
		sources = append(sources, "java/SteadyShare.java")
	}
	classes, err := clients.Compile(ctx, cp, texts(sources...))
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
	classes, err := clients.Compile(ctx, jars, texts("java/Steady.java", "java/SteadyFramework.java"))
	return append(args, jars+string(os.PathListSeparator)+classes, "SteadyFramework"), err
}

func (s *Steady) note(line string) {
	name, rest, _ := strings.Cut(line, " ")
	e := Event{At: time.Now()}
	e.What, e.Text, _ = strings.Cut(rest, " ")
	first, rest, _ := strings.Cut(e.Text, " ")
	if n, err := strconv.Atoi(first); err == nil {
		e.Number, e.Text = n, rest
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.said[name] = append(s.said[name], e)
}

// Log is the file with a library's own messages.
func (s *Steady) Log(library string) string { return filepath.Join(s.dir, library+".log") }

func (s *Steady) order(library string, words ...any) error {
	if _, err := fmt.Fprintln(s.orders[library], words...); err != nil {
		log, _ := os.ReadFile(s.Log(library)) // it only adds to the error
		return fmt.Errorf("foreign: %s has ended: %w: %s", library, err, testkafka.Tail(string(log), 30))
	}
	return nil
}

// Start lets an actor begin.
func (s *Steady) Start(a Actor) error {
	return s.order(a.Library, "start", a.Name, a.Role, a.Bootstrap, cmp.Or(a.Topic, "-"), cmp.Or(a.Group, "-"), cmp.Or(a.Option, "-"),
		cmp.Or(a.Login.Mechanism, "-"), cmp.Or(a.Login.User, "-"), cmp.Or(a.Login.Password, "-"), cmp.Or(a.Login.Authority, "-"))
}

// Stop tells an actor to end after its present step.
func (s *Steady) Stop(a Actor) error { return s.order(a.Library, "stop", a.Name) }

// Gates opens or closes the gates of all actors of a library, so that a fault can meet each at a known step.
func (s *Steady) Gates(library string, open bool) error {
	return s.order(library, map[bool]string{true: "open", false: "close"}[open])
}

// Said returns an actor's events so far.
func (s *Steady) Said(a Actor) []Event {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clip(s.said[a.Name])
}

// Close ends all processes.
func (s *Steady) Close() {
	for _, in := range s.orders {
		_ = in.Close()
	}
	s.running.Wait()
}
