//go:build unix

package worlds

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// These tests count what a switch does while its front is shut. In virtual time the counts don't depend on the machine.

// twoParts is the installation of `make bench-switch`: an instance in front of each cluster of three brokers.
type twoParts struct {
	*world.World
	dir      string
	front    string
	old, new *world.Cluster
	topics   []string
	each     int // partitions of a topic
	producer *kgo.Client
	stray    *kgo.Client // goes past the front

	mu       sync.Mutex
	surveyed chan struct{}                        // see afterSurvey
	see      func(cluster string, r kmsg.Request) // may be nil
	shut     bool
	fenced   fenced
}

// fenced is what has happened between FENCED and the decision.
type fenced struct {
	began        time.Time
	cpu          time.Duration // of the whole process, so with the fake brokers
	drained      string        // that note
	transactions int
	plain        int // Produce requests to a ledger, outside of transactions
	offsets      int // partitions in ListOffsets and OffsetForLeaderEpoch
	reread       int // partitions whose last batch was fetched
	metadata     int // requests for the metadata of topics
}

// checkpointed is the time after which the ledger has the end of each copy.
const checkpointed = 6 * time.Second

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // it fails only for other arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// runTwoParts gives each partition a record and a group's offset.
func runTwoParts(t *testing.T, topics, each int, roundTrip time.Duration, f func(*twoParts)) {
	world.Run(t, world.Options{Main: cli.Execute, Net: simnet.Options{Latency: roundTrip / 2}}, func(w *world.World) {
		s := &twoParts{World: w, each: each}
		in := w.Install(world.Plan{
			Shape: world.WithPeer, Instances: [2][]string{{"old"}, {"new"}}, Brokers: 3,
			Mirrors: []world.Mirror{{Name: "dc1", Keys: `topics: {include: ["t.*"]}`}}, Lines: []string{"log: {level: warn}"},
		})
		for _, site := range in.Sites {
			site.Cluster.Control(func(r kmsg.Request) (kmsg.Response, error, bool) { s.count(site.Name, r); return nil, nil, false })
		}
		source := in.Sites[0].Cluster
		var offsets kadm.Offsets
		for n := range topics {
			s.topics = append(s.topics, fmt.Sprint("t", n))
			require.NoError(w, source.CreateTopic(s.topics[n], int32(each), nil))
			for p := range int32(each) {
				offsets.AddOffset(s.topics[n], p, 1, -1)
			}
		}
		manual := []kgo.Opt{
			kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0), kgo.MetadataMinAge(250 * time.Millisecond),
		}
		s.producer = w.Client(w.Net.Host("site", "filler"), source.Addr(0), manual...)
		s.write(topics * each)
		require.NoError(w, kadm.NewClient(s.producer).CommitAllOffsets(w.Context(), "readers", offsets))

		for _, n := range in.Nodes() {
			require.NoError(w, n.Save(n.File()))
			_, err := n.Serve()
			require.NoError(w, err)
		}
		s.stray = s.producer
		s.old = source
		s.new = in.Sites[1].Cluster
		s.dir, s.front = in.Sites[1].Nodes[0].Dir, in.Sites[1].Address(world.FrontPort)
		s.producer = w.Client(w.Net.Host("site", "client"), s.front, manual...)
		s.settle(false)
		f(s)
	})
}

// write gives the first n partitions a record.
func (s *twoParts) write(n int) {
	records := make([]*kgo.Record, n)
	for i := range records {
		records[i] = &kgo.Record{Topic: s.topics[i/s.each], Partition: int32(i % s.each), Value: []byte("x")}
	}
	require.NoError(s, s.producer.ProduceSync(s.Context(), records...).FirstErr())
}

func (s *twoParts) try(line string) (out, problems string, code int) {
	return s.Shell(s.Context(), s.Net.Host("site", "operator"), s.dir, "lockstep switch --mirror dc1 "+line)
}

// settle waits until all partitions are mirrored, and have been idle for a while.
func (s *twoParts) settle(back bool) {
	ctx, cancel := context.WithTimeout(s.Context(), 2*time.Minute)
	defer cancel()
	time.Sleep(3 * time.Second)
	require.NoError(s, plot.Poll(ctx, time.Minute, func() error {
		if out, problems, _ := s.try("--check --json --back=" + strconv.FormatBool(back)); !strings.Contains(out, "every partition is MIRRORING") {
			return fmt.Errorf("%s%s", out, problems)
		}
		return nil
	}))
	time.Sleep(2 * time.Second)
}

func (s *twoParts) switches(back bool) (r switchover.Report, f fenced) {
	out, problems, code := s.try("--json --max-pause 1m --back=" + strconv.FormatBool(back))
	require.Zero(s, code, out+problems)
	require.NoError(s, json.Unmarshal([]byte(out), &r))
	require.Contains(s, r.Data, "Nothing is missing")
	s.mu.Lock()
	defer s.mu.Unlock()
	f = s.fenced
	s.Logf("back=%t: shut for %d ms %v; %d transactions, %d other writes, %d offsets, %d batches, %d Metadata; %v of CPU for each partition",
		back, r.PauseMillis, r.Steps, f.transactions, f.plain, f.offsets, f.reread, f.metadata, f.cpu/time.Duration(len(s.topics)*s.each))
	return r, f
}

func (s *twoParts) count(cluster string, r kmsg.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.see != nil {
		s.see(cluster, r)
	}
	f := &s.fenced
	if r, ok := r.(*kmsg.ProduceRequest); ok && cluster == "new" && r.Topics[0].Topic == ledger.Topic {
		switch batch := r.Topics[0].Partitions[0].Records; {
		case !bytes.Contains(batch, []byte("n//switch.")):
		case bytes.Contains(batch, []byte(`"step":2`)):
			s.shut, *f = true, fenced{began: time.Now(), cpu: cpuTime()}
		case s.shut && bytes.Contains(batch, []byte(`"step":0`)):
			s.shut, f.cpu = false, cpuTime()-f.cpu
		}
	}
	if r, ok := r.(*kmsg.ProduceRequest); ok && bytes.Contains(r.Topics[0].Partitions[0].Records, []byte("switch prepared")) {
		ctxsync.Wake(s.surveyed)
	}
	if !s.shut {
		return
	}
	if os.Getenv("PAUSE_TRACE") != "" {
		s.Logf("%6.1f ms %s %s", time.Since(f.began).Seconds()*1000, cluster, kmsg.NameForKey(r.Key()))
	}
	switch r := r.(type) {
	case *kmsg.ProduceRequest:
		switch batch := r.Topics[0].Partitions[0].Records; {
		case r.TransactionID == nil:
			f.plain++
			if bytes.Contains(batch, []byte("n//switch-drained")) {
				f.drained = string(batch)
			}
		case bytes.Contains(batch, []byte(`"state":`)): // checkpoints come every 5 s, with or without a switch
			f.transactions++
		}
	case *kmsg.ListOffsetsRequest:
		for _, t := range r.Topics {
			f.offsets += len(t.Partitions)
		}
	case *kmsg.OffsetForLeaderEpochRequest:
		for _, t := range r.Topics {
			f.offsets += len(t.Partitions)
		}
	case *kmsg.FetchRequest:
		for _, t := range r.Topics {
			if r.MaxWaitMillis == 0 && t.Topic != ledger.Topic {
				f.reread += len(t.Partitions)
			}
		}
	case *kmsg.MetadataRequest:
		if r.Topics == nil || len(r.Topics) > 0 {
			f.metadata++
		}
	}
}

// TestThePauseHoldsOnlyWhatItMust has few partitions, unless PAUSE_PARTITIONS asks for more. With -v it prints the counts, and
// PAUSE_TRACE=1 adds each request.
func TestThePauseHoldsOnlyWhatItMust(t *testing.T) {
	const roundTrip = 10 * time.Millisecond
	topics := 5
	each := 30
	busy := 10
	if n, err := strconv.Atoi(os.Getenv("PAUSE_PARTITIONS")); err == nil {
		topics = max(n/each, topics)
	}
	once := 0
	if topics*each <= 1000 {
		once = topics * each
	}
	runTwoParts(t, topics, each, roundTrip, func(s *twoParts) {
		for _, back := range []bool{false, true} {
			time.Sleep(checkpointed)
			s.write(busy)
			r, f := s.switches(back)
			most := int64(31)
			if back { // the client picks a broker for Metadata at random, where it may queue behind another request of the same step
				most = 35
			}
			assert.LessOrEqual(s, r.PauseMillis/roundTrip.Milliseconds(), most, "round trips in a row")
			assert.LessOrEqual(s, f.transactions, 0, "no partition stops behind the fence")
			assert.LessOrEqual(s, f.plain, 25)
			assert.LessOrEqual(s, f.offsets, 6*each+busy+once, "nobody asks about a quiet topic, except once in a small mirror")
			assert.LessOrEqual(s, f.reread, 0)
			assert.LessOrEqual(s, f.metadata, 16)
			if !back {
				s.settle(true)
			}
		}
	})
}

// Each switch follows the one before at once, so the partitions are on their way to MIRRORING.
func TestASwitchWaitsForWhatPassesByItself(t *testing.T) {
	t.Run("two parts", func(t *testing.T) {
		t.Parallel()
		runTwoParts(t, 2, 2, 10*time.Millisecond, func(s *twoParts) {
			for round := range 4 {
				s.write(3)
				time.Sleep(time.Duration(round) * 150 * time.Millisecond)
				s.switches(round%2 == 1)
			}
		})
	})
	t.Run("two sites", func(t *testing.T) {
		runTwoSites(t, func(s *twoSites) {
			clients := s.begin()
			for round, to := range []string{standby, primary, standby, primary} {
				require.Contains(s, s.run(primary, "switch --to "+to), "Switched: ")
				s.write(clients[to], fmt.Sprint("round ", round))
			}
			require.Equal(s, s.written, s.read(primary))
		})
	})
}
