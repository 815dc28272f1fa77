//go:build long

//test:part libraries

package libraries_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// plainGroup has two consumers as people first write them.
type plainGroup struct {
	library, commits string
	members          [2]foreign.Actor
}

// audience has each library with each way to commit, Kafka Streams, and the producer of their input.
type audience struct {
	t       *testing.T
	steady  *foreign.Steady
	groups  []plainGroup
	streams []string     // the logs of the applications, in the order of streamsProtocols
	written atomic.Int64 // all numbers up to this one
	end     func()
}

func streamsProtocols() []string { return []string{"classic", "streams"} }

// startStreams returns the function that ends the application.
func (a *audience) startStreams(ctx context.Context, id, address, protocol string) (end func()) {
	log := a.steady.Log(id)
	a.streams = append(a.streams, log)
	app := foreign.App{
		Framework: foreign.KafkaStreams, ID: id, In: foreign.SteadyInput,
		Out: "out", Dir: a.t.TempDir(), Client: map[string]string{
			"num.stream.threads": "2", "replication.factor": "2", "group.protocol": protocol,
		},
	}
	process, err := app.Start(ctx, address, log)
	require.NoError(a.t, err)
	return func() { assert.NoError(a.t, process.Stop(time.Minute)) }
}

func newAudience(ctx context.Context, t *testing.T, prefix, address string) *audience {
	a := &audience{t: t, steady: startSteady(t)}
	var endStreams []func()
	for _, protocol := range streamsProtocols() {
		endStreams = append(endStreams, a.startStreams(ctx, prefix+"-"+protocol, address, protocol))
	}
	producer, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(address, ",")...),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.MetadataMinAge(time.Second))
	require.NoError(t, err)
	var feeding sync.WaitGroup
	feeding.Go(func() {
		for backoff.Sleep(ctx, 250*time.Millisecond) &&
			producer.ProduceSync(ctx, &kgo.Record{
				Topic: foreign.SteadyInput,
				Value: strconv.AppendInt(nil, a.written.Load()+1, 10),
			}).FirstErr() == nil {
			a.written.Add(1)
		}
	})
	a.end = sync.OnceFunc(func() {
		producer.Close()
		feeding.Wait()
		a.steady.Close()
		for _, end := range endStreams {
			end()
		}
	})
	t.Cleanup(a.end)
	for _, l := range foreign.Clients() {
		ways := []string{"hand", "timer", "never"}
		if l.Name == "java" || l.Name == "librdkafka" {
			ways = append(ways, "cooperative", "static", "kip848-static")
		}
		if slices.Contains(l.Cases, foreign.KIP848) {
			ways = append(ways, "kip848-hand", "kip848-timer", "kip848-never")
		}
		for _, way := range ways {
			g, name := plainGroup{library: l.Title(), commits: way}, prefix+"."+l.Name+"."+way
			for i := range g.members {
				g.members[i] = foreign.Actor{
					Name:      fmt.Sprint(name, ".", i),
					Library:   l.Name,
					Role:      foreign.Plain,
					Bootstrap: address,
					Group:     name,
					Option:    way,
				}
				require.NoError(t, a.steady.Start(g.members[i]))
			}
			a.groups = append(a.groups, g)
			backoff.Sleep(ctx, 150*time.Millisecond) // all at once would starve the brokers
		}
	}
	a.settle(ctx)
	a.checkProtocols(ctx, producer)
	return a
}

// checkProtocols asks the brokers, because a driver that ignores its option would make the table speak of a protocol that never ran.
func (a *audience) checkProtocols(ctx context.Context, cl *kgo.Client) {
	modern, err := kadm.NewClient(cl).ListGroupsByType(ctx, []string{"consumer"})
	require.NoError(a.t, err)
	for _, g := range a.groups {
		_, listed := modern[g.members[0].Group]
		require.Equal(a.t, strings.HasPrefix(g.commits, "kip848-"), listed, "whether %s has KIP-848", g.members[0].Group)
	}
}

// calmRecords take longer than the shortest stock session.
const calmRecords = 50

// settle waits until all consumers have got records for a while without another event.
func (a *audience) settle(ctx context.Context) {
	from := int(a.written.Load())
	require.NoError(a.t, await.Poll{Every: time.Second, Limit: 3 * time.Minute}.For(ctx, func(context.Context) error {
		for _, g := range a.groups {
			for _, m := range g.members {
				said := a.steady.Events(m)
				last := said[max(len(said)-calmRecords/2, 0):]
				if len(last) < calmRecords/2 || slices.ContainsFunc(last, func(e foreign.Event) bool { return e.What != "GOT" || e.Number <= from }) {
					return fmt.Errorf("%s has not settled: %v", m.Name, last)
				}
			}
		}
		for i, log := range a.streamsLogs() {
			if strings.LastIndex(log, "streams RUNNING") <= strings.LastIndex(log, "streams REBALANCING") {
				return fmt.Errorf("%s does not run", a.streams[i])
			}
		}
		return nil
	}))
}

func (a *audience) streamsLogs() (logs []string) {
	for _, path := range a.streams {
		log, err := os.ReadFile(filepath.Clean(path))
		require.NoError(a.t, err)
		logs = append(logs, string(log))
	}
	return logs
}

// harm is what a group has noticed.
type harm struct{ errors, callbacks, skipped, repeated, restored int }

func (h harm) counts() []int { return []int{h.errors, h.callbacks, h.skipped, h.repeated, h.restored} }

func (h harm) String() string {
	var words []string
	for i, n := range h.counts() {
		if n > 0 {
			words = append(words, fmt.Sprint([]string{"errors", "callbacks", "skipped", "repeated", "restored"}[i], " ", n))
		}
	}
	return cmp.Or(strings.Join(words, ", "), "nothing")
}

// through returns what each group has noticed of f, and last what the applications of Kafka Streams have.
func (a *audience) through(ctx context.Context, title string, f func()) (all []harm) {
	began, first, logged := time.Now(), int(a.written.Load())-calmRecords/2, a.streamsLogs()
	f()
	a.settle(ctx)
	for _, g := range a.groups {
		var h harm
		got, last := map[int]int{}, int(a.written.Load())
		for _, m := range g.members {
			said := a.steady.Events(m)
			last = min(last, said[len(said)-1].Number)
			for _, e := range said {
				if e.What == "GOT" {
					got[e.Number]++
				}
				switch {
				case e.At.Before(began):
				case e.What == "ASSIGNED":
					h.callbacks++
				case e.What == "ERROR":
					h.errors++
					a.t.Logf("%s, %s: %s", title, m.Name, e.Text)
				}
			}
		}
		for n := first; n <= last; n++ {
			h.skipped, h.repeated = h.skipped+max(1-got[n], 0), h.repeated+max(got[n]-1, 0)
		}
		all = append(all, h)
	}
	for i, log := range a.streamsLogs() {
		log = log[len(logged[i]):]
		all = append(all, harm{
			errors:    strings.Count(log, "streams DIED"),
			callbacks: strings.Count(log, "streams REBALANCING"),
			restored:  strings.Count(log, "streams RESTORED"),
		})
	}
	return all
}

func TestASwitchIsNoWorseThanARollingRestart(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	primary := testkafka.Start(t, testkafka.Options{Name: "primary", Brokers: 2, Props: patient("broker.session.timeout.ms", "9000")})
	adm, _ := adminOf(t, primary.Addr(1))
	made, err := adm.CreateTopics(ctx, 2, 2, nil, foreign.SteadyInput, "out")
	require.NoError(t, cmp.Or(err, made.Error()))

	control := newAudience(ctx, t, "control", primary.Bootstrap())
	roll := func() {
		for id := 1; id <= 2; id++ {
			require.NoError(t, primary.Stop(id))
			require.NoError(t, primary.StartBroker(ctx, id))
			awaitReplicas(ctx, t, primary)
		}
	}
	// There are as many as switches. A single one may move a group's coordinator only once, and its members may be lucky then.
	restart := control.through(ctx, "two rolling restarts", func() {
		roll()
		control.settle(ctx)
		roll()
	})
	control.end()

	// All leaders are on the first broker now, and those of the standby are not. So half of the groups get another broker.
	standby := testkafka.Start(t, testkafka.Options{Name: "standby", Brokers: 2, Props: patient("broker.session.timeout.ms", "9000")})
	l := e2e.Start(t, usersBinary(t), e2e.Setup{
		Source:      primary,
		Destination: standby,
		Include:     []string{foreign.SteadyInput, "out", "app-.*"},
	})
	a := newAudience(ctx, t, "app", l.Bootstrap())
	thereAndBack := func() {
		l.Switch(ctx, "--to", "standby")
		a.settle(ctx)
		l.Switch(ctx, "--to", "primary")
	}
	switches := [][]harm{a.through(ctx, "two switches", thereAndBack)}
	l.Reconfigure(func(s *e2e.Setup) { s.CloseAtSwitch = true })
	l.Restart()
	a.settle(ctx)
	switches = append(switches, a.through(ctx, "two that close connections", thereAndBack))

	table := "| library | consumer | two rolling restarts | two switches | two that close connections, as with logins |\n|---|---|---|---|---|\n"
	const ownProtocol = "exactly once, `group.protocol=streams`"
	groups := slices.Concat(a.groups, []plainGroup{
		{library: "Kafka Streams 4.3.1", commits: "exactly once"},
		{library: "Kafka Streams 4.3.1", commits: ownProtocol},
	})
	cells := func(i int) string { return fmt.Sprintf("%v | %v | %v", restart[i], switches[0][i], switches[1][i]) }
	// How much a library that joins again reads twice or skips depends on the moment. So it may only not meet a new kind of harm.
	known := map[string]map[int]bool{}
	for i, g := range groups {
		if known[g.library] == nil {
			known[g.library] = map[int]bool{}
		}
		for kind, n := range restart[i].counts() {
			known[g.library][kind] = known[g.library][kind] || n > 0
		}
	}
	var alike []string
	for i, g := range groups {
		for _, moved := range switches {
			if g.commits == ownProtocol { // its members get no seats, so they join again and may restore their state
				assert.Zero(t, moved[i].errors, "%s, %s: %s", g.library, g.commits, cells(i))
				continue
			}
			for kind, n := range moved[i].counts() {
				assert.True(t, n == 0 || (rejoins(g.members[0].Library) && known[g.library][kind]),
					"%s, %s: %s", g.library, g.commits, cells(i))
			}
		}
		alike = append(alike, g.commits)
		if i+1 == len(groups) || groups[i+1].library != g.library || cells(i+1) != cells(i) {
			table = table + fmt.Sprintf("| %s | %s | %s |\n", g.library, strings.Join(alike, ", "), cells(i))
			alike = nil
		}
	}
	e2e.Publish(t, "docs/reference/clients.md", "a rolling restart", table)
}

// awaitReplicas waits until all replicas are in sync, as an operator does between two brokers.
func awaitReplicas(ctx context.Context, t *testing.T, c *testkafka.Cluster) {
	adm, _ := adminOf(t, c.Addr(1))
	await.Poll{Every: time.Second, Limit: 2 * time.Minute}.Until(ctx, t, "the replicas", func() bool {
		topics, err := adm.ListTopicsWithInternal(ctx)
		for _, topic := range topics {
			for _, p := range topic.Partitions {
				if len(p.ISR) < len(p.Replicas) {
					return false
				}
			}
		}
		return err == nil
	})
}
