//go:build long

package e2e_test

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

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// inputPartitions gives each of a pipeline's two members one.
const inputPartitions = 2

// pipeline is an application that copies the input to a topic of its own.
type pipeline struct {
	library foreign.Client
	way     string // its [foreign.Actor.Option], or the settings of Kafka Streams in words
	// streams has the settings of a Kafka Streams application, and is nil for any other.
	streams map[string]string
}

func (p pipeline) name() string { return p.library.Name + "." + p.way }

func (p pipeline) output() string { return "out." + p.name() }

// endsInSomeRebalances is for the pipelines that commit while they join. Whether a given rebalance ends one is a matter of luck.
//
// reactor-kafka repeats such a commit for 50 s, but another member that has uncommitted records holds a rebalance up for 60 s.
func (p pipeline) endsInSomeRebalances() bool {
	return p.way == "cooperative-hand" || p.name() == "aiokafka.hand" || p.name() == "reactor-kafka.hand"
}

// pipelinesOf returns a library's pipelines, one for each way to commit.
func pipelinesOf(l foreign.Client) (all []pipeline) {
	ways := []string{"hand", "timer"}
	switch l.Name {
	case "java":
		ways = append(ways, "transaction", "cooperative", "cooperative-hand",
			"static-hand", "kip848-static-hand", "kip848-offsets", "kip848-transaction")
	case "librdkafka":
		ways = append(ways, "cooperative", "cooperative-hand", "cooperative-static", "static-hand")
	case "reactor-kafka":
		ways = append(ways, "kip848-timer")
	case "spring":
		ways = []string{"batch", "kip848-batch"}
	}
	if l.Has(foreign.KIP848) {
		ways = append(ways, "kip848-hand", "kip848-timer")
	}
	for _, way := range ways {
		all = append(all, pipeline{library: l, way: way})
	}
	return all
}

func streamsPipelines() (all []pipeline) {
	for _, protocol := range []string{"classic", "streams"} {
		for _, guarantee := range []string{"at_least_once", "exactly_once_v2"} {
			all = append(all, pipeline{
				library: foreign.Client{Name: "streams", Library: "Kafka Streams 4.3.1"},
				way:     protocol + "-" + guarantee,
				streams: map[string]string{"group.protocol": protocol, "processing.guarantee": guarantee, "num.stream.threads": "2"},
			})
		}
	}
	return all
}

// pipelines runs them all at one address, and writes their input.
type pipelines struct {
	t       *testing.T
	ctx     context.Context
	address string
	all     []pipeline
	steady  *foreign.Steady
	drivers []foreign.Client
	written atomic.Int64 // the input's newest number
	end     func()
}

// createPipelineTopics creates the input and the outputs.
func createPipelineTopics(ctx context.Context, t *testing.T, bootstrap string, all []pipeline) {
	admin := kadm.NewClient(groupClient(t, bootstrap))
	_, err := admin.CreateTopic(ctx, inputPartitions, 1, nil, foreign.SteadyInput)
	require.NoError(t, err)
	var outputs []string
	for _, p := range all {
		outputs = append(outputs, p.output())
	}
	created, err := admin.CreateTopics(ctx, 1, 1, nil, outputs...)
	require.NoError(t, cmp.Or(err, created.Error()))
}

// startPipelines returns when all of them work. title names the folder of their logs.
func startPipelines(ctx context.Context, t *testing.T, title, address string, all []pipeline) *pipelines {
	testkafka.Require(t, "python3", "node", "npm")
	s := &pipelines{t: t, ctx: ctx, address: address, all: all}
	for _, p := range all {
		known := slices.ContainsFunc(s.drivers, func(l foreign.Client) bool { return l.Name == p.library.Name })
		if p.streams == nil && !known {
			s.drivers = append(s.drivers, p.library)
		}
	}
	dir := filepath.Join(cmp.Or(os.Getenv("LOCKSTEP_KEEP_LOGS"), t.TempDir()), t.Name(), title)
	require.NoError(t, os.MkdirAll(dir, 0o755))
	var err error
	s.steady, err = foreign.StartSteady(ctx, dir, s.drivers)
	require.NoError(t, err)
	ends := []func(){s.steady.Close, s.feed()}
	s.end = sync.OnceFunc(func() {
		for _, end := range slices.Backward(ends) {
			end()
		}
	})
	t.Cleanup(s.end)
	for _, p := range all {
		if p.streams != nil {
			ends = append(ends, s.startStreams(p))
			continue
		}
		require.NoError(t, s.steady.Start(s.member(p, 0)))
		require.NoError(t, s.steady.Start(s.member(p, 1)))
		backoff.Sleep(ctx, 200*time.Millisecond) // all at once would starve the broker
	}
	s.settle()
	s.checkProtocols()
	return s
}

// feed writes two numbers a second, and returns the function that ends it.
func (s *pipelines) feed() (end func()) {
	producer, err := kgo.NewClient(kgo.SeedBrokers(s.address), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()),
		kgo.MetadataMinAge(time.Second), kgo.UnknownTopicRetries(-1))
	require.NoError(s.t, err)
	ctx, cancel := context.WithCancel(s.ctx)
	var feeding sync.WaitGroup
	feeding.Go(func() {
		for n := int64(1); backoff.Sleep(ctx, 500*time.Millisecond); n++ {
			record := &kgo.Record{Topic: foreign.SteadyInput, Value: strconv.AppendInt(nil, n, 10)}
			if producer.ProduceSync(ctx, record).FirstErr() == nil {
				s.written.Store(n)
			}
		}
	})
	return func() {
		cancel()
		producer.Close()
		feeding.Wait()
	}
}

func (s *pipelines) startStreams(p pipeline) (end func()) {
	app := foreign.App{
		Framework: foreign.KafkaStreams,
		ID:        "app." + p.name(),
		In:        foreign.SteadyInput,
		Out:       p.output(),
		Dir:       s.t.TempDir(),
		Client:    p.streams,
	}
	process, err := app.Start(s.ctx, s.address, s.steady.Log(p.name()))
	require.NoError(s.t, err)
	return func() { assert.NoError(s.t, process.Kill()) }
}

func (s *pipelines) member(p pipeline, n int) foreign.Actor {
	group := "app." + p.name()
	return foreign.Actor{
		Name: fmt.Sprint(group, ".", n), Library: p.library.Name, Role: foreign.Pipeline,
		Bootstrap: s.address, Topic: p.output(), Group: group, Option: p.way,
	}
}

// checkProtocols asks the broker, because a driver that ignores its option would make the table speak of a protocol that never ran.
func (s *pipelines) checkProtocols() {
	modern, err := kadm.NewClient(groupClient(s.t, s.address)).ListGroupsByType(s.ctx, []string{"consumer", "streams"})
	require.NoError(s.t, err)
	for _, p := range s.all {
		_, listed := modern["app."+p.name()]
		require.Equal(s.t, strings.HasPrefix(p.way, "kip848-") || strings.HasPrefix(p.way, "streams-"),
			listed, "whether %s is no classic group", p.name())
	}
}

// gates lets the pipelines write the records that they have polled, or makes them wait before that. Kafka Streams can't be made to wait.
func (s *pipelines) gates(open bool) {
	for _, l := range s.drivers {
		require.NoError(s.t, s.steady.SetProceed(l.Name, open))
	}
}

// joinAndLeave gives each group a third member for a while.
func (s *pipelines) joinAndLeave(n int, meanwhile func()) {
	plain := slices.DeleteFunc(slices.Clone(s.all), func(p pipeline) bool { return p.streams != nil })
	for _, p := range plain {
		require.NoError(s.t, s.steady.Start(s.member(p, n)))
		backoff.Sleep(s.ctx, 100*time.Millisecond)
	}
	meanwhile()
	backoff.Sleep(s.ctx, 10*time.Second)
	for _, p := range plain {
		require.NoError(s.t, s.steady.Stop(s.member(p, n)))
	}
}

// numbers returns those in a topic, as a reader of committed records sees them.
func (s *pipelines) numbers(topic string, partitions int32) map[int]bool {
	all := map[int]bool{}
	for partition := range partitions {
		var records []oracle.Rec
		require.NoError(s.t, await.Poll{Every: time.Second, Limit: time.Minute}.For(s.ctx, func(ctx context.Context) (err error) {
			records, err = oracle.Dump(ctx, s.address, topic, partition, oracle.ReadCommitted)
			return err
		}))
		for _, r := range records {
			number, _, _ := strings.Cut(string(r.Value), " ") // Kafka Streams adds a count
			n, err := strconv.Atoi(number)
			require.NoError(s.t, err)
			all[n] = true
		}
	}
	return all
}

// calmNumbers take longer than a member needs to hear that its group doesn't know it, and to join again.
const calmNumbers = 24

// settle waits until each pipeline has copied a series of new numbers. It returns the last number before that series.
func (s *pipelines) settle() (done int) {
	waiting := slices.DeleteFunc(slices.Clone(s.all), func(p pipeline) bool { return s.streamsDied(p) })
	done = int(s.written.Load())
	require.NoError(s.t, await.Poll{Every: 3 * time.Second, Limit: 3 * time.Minute}.For(s.ctx, func(context.Context) error {
		if int(s.written.Load()) < done+calmNumbers {
			return fmt.Errorf("the input has got only as far as %d", s.written.Load())
		}
		waiting = slices.DeleteFunc(waiting, func(p pipeline) bool {
			return longestSeries(s.numbers(p.output(), 1), done) >= calmNumbers/2 || s.streamsDied(p)
		})
		var names []string
		for _, p := range waiting {
			names = append(names, p.name())
		}
		return await.Unless(len(names) == 0, "these pipelines don't work: %v", names)
	}))
	return done
}

// longestSeries counts the longest row of consecutive numbers above one.
func longestSeries(numbers map[int]bool, above int) (longest int) {
	for n := range numbers {
		length := 0
		for n > above && numbers[n+length] {
			length++
		}
		longest = max(longest, length)
	}
	return longest
}

func (s *pipelines) streamsDied(p pipeline) bool {
	if p.streams == nil {
		return false
	}
	log, err := os.ReadFile(filepath.Clean(s.steady.Log(p.name())))
	require.NoError(s.t, err)
	return strings.Contains(string(log), "streams DIED")
}

// ending returns the first error since some time that would have ended a pipeline, or "". The drivers then start it again.
func (s *pipelines) ending(p pipeline, since time.Time) string {
	if s.streamsDied(p) {
		return "it has died"
	}
	for n := range 2 {
		for _, e := range s.steady.Events(s.member(p, n)) {
			if e.What == "ERROR" && e.At.After(since) {
				return e.Text
			}
		}
	}
	return ""
}

// pipelineFate is what has become of a pipeline.
type pipelineFate struct {
	ended bool
	lacks int // inputs without an output
}

func (f pipelineFate) String() string {
	text := "goes on"
	if f.ended {
		text = "ends"
	}
	if f.lacks > 0 {
		text += fmt.Sprint(", lacks ", f.lacks, " outputs")
	}
	return text
}

// pipelineFates has one for each pipeline's name.
type pipelineFates map[string]pipelineFate

// through plays some events in turn, and returns the sum of what they have done to each pipeline.
func (s *pipelines) through(title string, events ...func()) pipelineFates {
	fates := pipelineFates{}
	for i, event := range events {
		began := time.Now()
		first := int(s.written.Load()) - calmNumbers/4
		event()
		s.settle()
		last := s.settle() // the series of the first one may have been read before a member went back to its committed offsets
		inputs := s.numbers(foreign.SteadyInput, inputPartitions)
		for _, p := range s.all {
			fate := fates[p.name()]
			why := s.ending(p, began)
			if why != "" {
				fate.ended = true
				s.t.Logf("%s %d, %s ends: %.300s", title, i+1, p.name(), why)
			}
			outputs := s.numbers(p.output(), 1)
			var missing []int
			for n := first; n <= last; n++ {
				if inputs[n] && !outputs[n] {
					missing = append(missing, n)
				}
			}
			if len(missing) > 0 {
				fate.lacks += len(missing)
				s.t.Logf("%s %d, %s lacks %v", title, i+1, p.name(), missing)
			}
			fates[p.name()] = fate
		}
		s.t.Logf("%s %d has taken %.0f s", title, i+1, time.Since(began).Seconds())
	}
	return fates
}
