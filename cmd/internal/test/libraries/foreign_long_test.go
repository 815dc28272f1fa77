//go:build long

//test:part clients

package libraries_test

import (
	"context"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Every client and every case before three brokers, so that each learns several addresses from the proxy (PX-035,
// PX-039: never one address for two nodes), on mirrored topics of several kinds. Old and new librdkafka (PX-009).
func TestClientsLong(t *testing.T) {
	matrix(t, setup{
		name: "long", destination: testkafka.Options{Brokers: 3},
		mirrored: []string{"transactions", "codecs", "values", "timestamps", "log-start", "compacted"},
		clients:  func(foreign.Client) bool { return true },
		cases:    func(foreign.Case) bool { return true },
	})
}

// Every client through the proxy: a smoke of each, on one broker on either side, all languages at a time.
func TestClients(t *testing.T) {
	matrix(t, setup{
		name: "smoke", mirrored: []string{"transactions"},
		clients: func(c foreign.Client) bool { return !c.Long },
		cases:   func(c foreign.Case) bool { return true },
	})
}

type setup struct {
	name        string
	destination testkafka.Options
	mirrored    []string // kinds of content
	clients     func(foreign.Client) bool
	cases       func(foreign.Case) bool
}

// job is a driver and its clients, each with the mirrored topics whose codecs it knows.
type job struct {
	driver  foreign.Driver
	clients []foreign.Client
	checks  []*foreign.Checker
}

func matrix(t *testing.T, s setup) {
	src := testkafka.Start(t, testkafka.Options{Name: "source"})
	ctx, cancel := context.WithTimeout(t.Context(), 12*time.Minute)
	t.Cleanup(cancel)
	s.destination.Name, s.destination.Props = "destination", map[string]string{
		// The new groups' members hear of an assignment with their heartbeat. With the default of 5 s, the cases would mostly wait.
		"group.consumer.min.heartbeat.interval.ms": "200", "group.consumer.heartbeat.interval.ms": "300",
		"group.share.min.heartbeat.interval.ms": "200", "group.share.heartbeat.interval.ms": "300",
	}
	dst := testkafka.Start(t, s.destination)
	recs, codecs := map[string][]oracle.Rec{}, map[string][]oracle.Codec{}
	var topics []foreign.Topic
	if only := os.Getenv("LOCKSTEP_FOREIGN_CASES"); only != "" { // while one looks for a fault
		s.cases = func(c foreign.Case) bool { return slices.Contains(strings.Split(only, ","), string(c)) }
	}
	for _, kind := range s.mirrored {
		topic := s.name + "-mirrored-" + kind
		k, err := content.Get(kind)
		require.NoError(t, err)
		require.NoError(t, k.Create(ctx, src, topic))
		recs[topic], err = oracle.Dump(ctx, src.Bootstrap(), topic, 0, oracle.ReadCommitted)
		require.NoError(t, err)
		batches, err := oracle.Batches(ctx, src.Bootstrap(), topic, 0)
		require.NoError(t, err)
		for _, b := range batches {
			codecs[topic] = append(codecs[topic], b.Codec())
		}
		topics = append(topics, foreign.Topic{Name: topic, Count: len(recs[topic])})
	}
	l := e2e.Start(t, &binary, e2e.Setup{Ahead: true, Source: src, Destination: dst, Include: []string{s.name + "-mirrored-.*"}})
	ends := map[string]int64{}
	for _, m := range topics {
		l.WaitCaughtUp(ctx, m.Name, 1)
		ends[m.Name] = l.WaitSourceEnd(ctx, m.Name, 0)
	}
	var brokers []string
	for i := range dst.Brokers() {
		brokers = append(brokers, l.BrokerAddr(i+1))
	}
	slices.Sort(brokers)

	var jobs []*job
	for _, c := range foreign.Clients() {
		if !s.clients(c) {
			continue
		}
		var mine []foreign.Topic
		for _, m := range topics {
			if !slices.ContainsFunc(codecs[m.Name], func(k oracle.Codec) bool { return !slices.Contains(c.Codecs, k) }) {
				mine = append(mine, m)
			}
		}
		require.NotEmpty(t, mine, c.Name)
		i := slices.IndexFunc(jobs, func(j *job) bool { return j.driver == c.Driver })
		if i < 0 {
			jobs, i = append(jobs, &job{driver: c.Driver}), len(jobs)
		}
		jobs[i].clients = append(jobs[i].clients, c)
		jobs[i].checks = append(jobs[i].checks, &foreign.Checker{
			Destination: dst.Bootstrap(), Proxy: l.Bootstrap(), Source: recs, Ends: ends, Brokers: brokers,
			Job: foreign.Job{
				Bootstrap: l.Bootstrap(),
				Prefix:    s.name,
				Mirrored:  mine,
				Client:    c.Name,
				Cases:     slices.DeleteFunc(slices.Clone(c.Cases), func(k foreign.Case) bool { return !s.cases(k) }),
			},
		})
	}
	// Subtests in parallel, and their failures told here.
	t.Run("all", func(t *testing.T) {
		for _, j := range jobs {
			t.Run(string(j.driver), func(t *testing.T) {
				t.Parallel()
				testkafka.Require(t, j.driver.Tools()...)
				run(ctx, t, j)
			})
		}
	})
}

// run runs one driver: a process for each client, all at a time.
func run(ctx context.Context, t *testing.T, j *job) {
	began := time.Now()
	require.NoError(t, j.driver.Install(ctx))
	if d := time.Since(began); d > 2*time.Second {
		t.Logf("%s installed in %v", j.driver, d.Round(time.Second))
	}
	for i, c := range j.clients {
		require.NoError(t, j.checks[i].Prepare(ctx, c))
	}
	var wg sync.WaitGroup
	results := make([][]foreign.Line, len(j.clients))
	errs := make([]error, len(j.clients))
	for i, check := range j.checks {
		wg.Go(func() { results[i], errs[i] = foreign.Run(ctx, j.driver, check.Job) })
	}
	wg.Wait()
	for i, c := range j.clients {
		for _, k := range j.checks[i].Job.Cases {
			t.Run(c.Name+"/"+string(k), func(t *testing.T) {
				require.NoError(t, j.checks[i].Check(ctx, c, k, results[i]))
				for _, l := range results[i] {
					if l.Case == k && l.Done {
						t.Logf("%.1fs", float64(l.Millis)/1000)
					}
				}
			})
		}
		if errs[i] != nil {
			t.Errorf("%s: %v", c.Name, errs[i])
		}
	}
}
