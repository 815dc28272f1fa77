package foreign

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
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
	// Repeater writes the numbers from 0, each in one transaction to two of the topic's partitions. It pauses for a tick before each
	// transaction and before each commit, and repeats a transaction that has failed. It reports REPLACED also if its producer can't start.
	// It has the library's default client id.
	Repeater Role = "repeat"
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
	// Name is also the client id.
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
	// TransactionalID is Name by default.
	TransactionalID string

	// Partitions is the number of the topic's partitions, for a Repeater or a Burster.
	Partitions int
	// Tick is the length of the pauses of a Repeater, a Burster or a Member.
	Tick time.Duration
	// Burst is the number of records that a Burster sends on each tick, and First is the number of its first record.
	Burst, First int
	// Patient changes three settings of a Burster or a Member in Java, librdkafka and franz-go. The client keeps retrying while an address
	// is closed for minutes, a Member commits twice a second, and each of Java's transactions also commits an offset.
	Patient bool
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

// SteadyClient returns the one of [SteadyClients] that has the name. It panics if there is none.
func SteadyClient(name string) Client {
	for _, c := range SteadyClients() {
		if c.Name == name {
			return c
		}
	}
	panic("foreign: no library " + name)
}

// Frameworks returns the libraries that are built on kafka-clients 4.3.1. They support only the role Pipeline.
func Frameworks() []Client {
	return []Client{
		{Name: "reactor-kafka", Library: "reactor-kafka 1.3.25", Driver: JavaFrameworks},
		{Name: "spring", Library: "Spring for Apache Kafka 4.2.0", Driver: JavaFrameworks},
	}
}

// Steady is a set of child processes, one for each client library, that run slow Kafka clients for the whole length of a test. It starts
// and stops the clients, and collects their events.
type Steady struct {
	dir     string
	drivers map[string]*SteadyDriver
	running sync.WaitGroup

	mu     sync.Mutex
	events map[string][]Event
}

// StartSteady starts one process for each library. The processes run until Close is called, and keep their files and logs in dir.
func StartSteady(ctx context.Context, dir string, libraries []Client) (*Steady, error) {
	s := &Steady{dir: dir, drivers: map[string]*SteadyDriver{}, events: map[string][]Event{}}
	for _, c := range libraries {
		if err := s.launch(ctx, c); err != nil {
			s.Close()
			return nil, fmt.Errorf("foreign: %s: %w", c.Name, err)
		}
	}
	return s, nil
}

func (s *Steady) launch(ctx context.Context, c Client) error {
	d, err := BuildSteadyDriver(ctx, s.dir, c)
	if err != nil {
		return err
	}
	if err := os.WriteFile(s.Log(c.Name), nil, 0o644); err != nil { // a folder that is kept may hold the log of an earlier run
		return err
	}
	out, events, err := os.Pipe()
	if err != nil {
		return err
	}
	defer func() { _ = events.Close() }() // the child process has its own file descriptor
	s.running.Go(func() {
		defer func() { _ = out.Close() }()
		for lines := bufio.NewScanner(out); lines.Scan(); {
			s.addEvent(lines.Text())
		}
	})
	if err := d.Launch(ctx, events, s.Log(c.Name)); err != nil {
		return err
	}
	s.drivers[c.Name] = d
	return nil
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

// Start starts a client.
func (s *Steady) Start(a Actor) error { return s.drivers[a.Library].Start(a) }

// Stop makes a client end after its current step.
func (s *Steady) Stop(a Actor) error { return s.drivers[a.Library].Stop(a) }

// SetProceed sets whether the clients of a library may proceed, as [SteadyDriver.SetProceed] does.
func (s *Steady) SetProceed(library string, proceed bool) error {
	return s.drivers[library].SetProceed(proceed)
}

// Events returns the events that a client has reported so far.
func (s *Steady) Events(a Actor) []Event {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clip(s.events[a.Name])
}

// Close ends all processes.
func (s *Steady) Close() {
	for _, d := range s.drivers {
		d.Kill()
	}
	s.running.Wait()
}
