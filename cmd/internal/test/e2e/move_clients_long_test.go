//go:build long

package e2e_test

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/crowd"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// mover is a client that runs through a whole test, in a driver of package crowd. A producer writes numbered values to a
// topic of its own name, and a consumer reads the topic of its family's idempotent producer.
type mover struct {
	name, family, role, topic string

	mu      sync.Mutex
	offsets map[string]int64 // by value
	aborts  []string
	errs    []string
	ended   bool
}

func (m *mover) produces() bool { return m.name == m.topic }

func (m *mover) hear(event, rest string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch words := strings.Fields(rest); {
	case (event == "ACK" || event == "GOT") && len(words) >= 5: // a value has three words, and the partition follows
		m.offsets[strings.Join(words[:3], " ")], _ = strconv.ParseInt(words[4], 10, 64)
	case event == "ABORT":
		m.aborts = append(m.aborts, rest)
	case event == "IDLE":
		m.ended = true
	case event != "REJOIN":
		m.errs = append(m.errs, event+" "+rest)
	}
}

func (m *mover) seen() map[string]int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.offsets)
}

// await waits for a condition, which is called with the lock held. An error of the client fails the test.
func (m *mover) await(t *testing.T, what string, done func() bool) {
	t.Helper()
	require.NoError(t, await.Poll{Every: 50 * time.Millisecond, Limit: 3 * time.Minute}.For(t.Context(), func(context.Context) error {
		m.mu.Lock()
		ok := done()
		errs := m.errs
		aborts := m.aborts
		m.mu.Unlock()
		require.Empty(t, errs, "%s, after the aborts %q", m.name, aborts)
		require.Less(t, len(aborts), 10, "%s: %q", m.name, aborts)
		if !ok {
			return fmt.Errorf("%s is stuck: %s; aborts: %q", m.name, what, aborts)
		}
		return nil
	}))
}

type movers []*mover

// newMovers makes clients from texts "family role".
func newMovers(prefix string, specs ...string) (all movers) {
	for _, spec := range specs {
		family, role, _ := strings.Cut(spec, " ")
		m := &mover{
			name:    prefix + "-" + family + "-" + role,
			family:  family,
			role:    role,
			topic:   prefix + "-" + family + "-idempotent",
			offsets: map[string]int64{},
		}
		if role == "txn" || role == "plain" {
			m.topic = m.name
		}
		all = append(all, m)
	}
	return all
}

func (ms movers) producers(yield func(*mover) bool) {
	for _, m := range ms {
		if m.produces() && !yield(m) {
			return
		}
	}
}

// progress waits until every client has dealt with some more records.
func (ms movers) progress(t *testing.T, where string) {
	t.Helper()
	began, before := time.Now(), map[*mover]int{}
	for _, m := range ms {
		before[m] = len(m.seen())
	}
	for _, m := range ms {
		m.await(t, where, func() bool { return len(m.offsets) >= before[m]+15 })
	}
	t.Logf("all clients work %s after %v", where, time.Since(began))
}

// run starts the clients. The function that it returns ends the producers and waits for them.
func (ms movers) run(t *testing.T, bootstrap string) (finish func()) {
	t.Helper()
	testkafka.Require(t, "python3")
	drivers, err := crowd.NewDrivers(t.Context(), t.TempDir())
	require.NoError(t, err)
	var wg sync.WaitGroup
	t.Cleanup(func() {
		wg.Wait()
		drivers.Close()
		if t.Failed() {
			t.Log(drivers.Tail())
		}
	})
	run := crowd.Run{Bootstrap: bootstrap, Partitions: 1, Tick: 40 * time.Millisecond, Burst: 1, Patient: true}
	byName := map[string]*mover{}
	for _, m := range ms {
		s := crowd.Spec{Name: m.name, Library: crowd.Library(m.family), Role: crowd.Role(m.role), Topic: m.topic}
		if !m.produces() {
			s.Group = m.name
		}
		run.Clients, byName[m.name] = append(run.Clients, s), m
	}
	require.NoError(t, drivers.Start(run))
	wg.Go(func() {
		var err error
		for err == nil && backoff.Sleep(t.Context(), 20*time.Millisecond) {
			err = drivers.ReadEvents(func(line string) error {
				words := strings.SplitN(strings.TrimSpace(line), " ", 4)
				if len(words) < 4 || byName[words[0]] == nil {
					return fmt.Errorf("a driver said %q", line)
				}
				byName[words[0]].hear(words[2], words[3])
				return nil
			})
		}
		for _, m := range ms {
			if err != nil {
				m.hear("DEAD", err.Error())
			}
		}
	})
	return func() {
		require.NoError(t, drivers.SetWriting(false))
		for m := range ms.producers {
			m.await(t, "it does not finish", func() bool { return m.ended })
		}
	}
}
