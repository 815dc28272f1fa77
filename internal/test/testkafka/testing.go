package testkafka

import (
	"context"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"
)

// maxLogBytes is the most that the partition logs of one test's clusters are expected to take.
const maxLogBytes = 2 << 30

// Start starts a cluster that is closed when the test ends. If the test fails, the brokers' last log lines are printed.
func Start(t testing.TB, opts Options) *Cluster {
	t.Helper()
	Require(t)
	if opts.Logf == nil {
		opts.Logf = t.Logf
	}
	if opts.LogRoot == "" {
		dir, _, remove, err := LogRoot("testkafka-logs", maxLogBytes)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(remove)
		opts.LogRoot = dir
	}
	c, err := Up(t.Context(), t.TempDir(), opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		logOnFailure(t, c)
		c.Close()
	})
	return c
}

func logOnFailure(t testing.TB, c *Cluster) {
	if t.Failed() {
		t.Log(c.LogTail(30))
	}
}

// Pair is a source and a destination Kafka cluster that all tests of one package share. Each cluster starts when the first test needs it,
// so a run without tests against real Kafka starts no cluster.
//
//	var kafka = testkafka.Pair{}
//	func TestMain(m *testing.M) { os.Exit(kafka.Main(m)) }
type Pair struct {
	// SourceOptions and DestinationOptions are used when the clusters start.
	SourceOptions, DestinationOptions Options

	mu       sync.Mutex
	dir      string
	logs     string
	remove   []func()
	src, dst *Cluster
	err      error
}

// Main runs the package's tests, closes the clusters, and returns the exit code for os.Exit.
func (p *Pair) Main(m *testing.M) int {
	code := m.Run()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range []*Cluster{p.src, p.dst} {
		if c != nil {
			c.Close()
		}
	}
	for _, remove := range p.remove {
		remove()
	}
	return code
}

// Source returns the shared source cluster, after making sure that all its nodes are running.
func (p *Pair) Source(t testing.TB) *Cluster {
	t.Helper()
	return p.get(t, &p.src, p.SourceOptions, "source")
}

// Destination returns the shared destination cluster, after making sure that all its nodes are running.
func (p *Pair) Destination(t testing.TB) *Cluster {
	t.Helper()
	return p.get(t, &p.dst, p.DestinationOptions, "destination")
}

func (p *Pair) folders() error {
	dir, remove, err := Scratch("testkafka")
	if err != nil {
		return err
	}
	p.dir, p.remove = dir, append(p.remove, remove)
	logs, _, remove, err := LogRoot("testkafka-logs", maxLogBytes)
	if err != nil {
		return err
	}
	p.logs, p.remove = logs, append(p.remove, remove)
	return nil
}

func (p *Pair) get(t testing.TB, at **Cluster, opts Options, name string) *Cluster {
	t.Helper()
	Require(t)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil {
		t.Fatalf("the shared clusters didn't start: %v", p.err)
	}
	if *at == nil {
		opts.Name = name
		opts.Logf = func(f string, a ...any) { fmt.Fprintf(os.Stderr, f+"\n", a...) }
		if p.dir == "" {
			p.err = p.folders() // the folders outlive the test
		}
		opts.LogRoot = p.logs
		if p.err == nil {
			// The cluster outlives the test, so it can't use the test's context.
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
			defer cancel()
			*at, p.err = Up(ctx, p.dir, opts)
		}
		if p.err != nil {
			t.Fatal(p.err)
		}
	}
	c := *at
	if err := c.Heal(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { logOnFailure(t, c) })
	return c
}
