package worlds

import (
	"crypto/rand"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// No other work of Lockstep may delay a protected write. Each test checks at its end that this work was still going on.

// soon is a few round trips between the sites, and a long poll that a change of connections can cost once.
const soon = 700 * time.Millisecond

// narrow gives each connection between the sites 100 kB a second.
func (s *twoSites) narrow() {
	s.Net.SetLink(primary, standby, simnet.Link{Delay: 10 * time.Millisecond, Rate: 100_000})
	s.Net.SetLink(standby, primary, simnet.Link{Delay: 10 * time.Millisecond, Rate: 100_000})
}

func (s *twoSites) direct(site string, opts ...kgo.Opt) *kgo.Client {
	if s.clientOpts != nil {
		opts = append(opts, s.clientOpts(site))
	}
	return s.Client(s.Net.Host(site, "client"), s.clusters[site].Addr(0), opts...)
}

const piledBytes = 100_000

// pile writes records of piledBytes that don't compress.
func (s *twoSites) pile(cl *kgo.Client, topic string, n int) {
	for i := range n {
		r := &kgo.Record{Topic: topic, Key: fmt.Append(nil, i), Value: make([]byte, piledBytes)}
		_, _ = rand.Read(r.Value)
		require.NoError(s, cl.ProduceSync(s.Context(), r).FirstErr())
	}
}

// stored returns the number of offsets that a cluster's brokers have for a topic.
func (s *twoSites) stored(site, topic string) (n int64) {
	ends, _ := kadm.NewClient(s.direct(site)).ListEndOffsets(s.Context(), topic) // the topic may not exist yet
	ends.Each(func(o kadm.ListedOffset) { n += max(o.Offset, 0) })
	return n
}

// flows demands that each protected write gets its response soon, for ten seconds.
func (s *twoSites) flows(cl *kgo.Client, padding int) {
	s.Helper()
	for n := range 20 {
		value := make([]byte, padding)
		_, _ = rand.Read(value)
		require.Less(s, s.write(cl, fmt.Sprint(n, " ", string(value))), soon, "write %d", n)
		time.Sleep(500 * time.Millisecond)
	}
}

// reloadWith adds a line to the file of both instances.
func (s *twoSites) reloadWith(line string) {
	for site, i := range s.instances {
		f := s.node(site).File()
		f.Lines = append(f.Lines, line)
		require.NoError(s, s.node(site).Save(f))
		require.NoError(s, i.Signal(syscall.SIGHUP))
	}
}

func TestProtectedWritesPassABacklog(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		require.NoError(s, s.clusters[primary].CreateTopic("bulk", 20, nil)) // more partitions than a broker gets connections
		s.awaitCheck(primary, standby)
		s.narrow()
		bulk := s.direct(primary, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
		s.pile(bulk, "bulk", 300)
		s.flows(clients[primary], 0)
		require.Less(s, s.stored(standby, "bulk"), int64(300), "the backlog has lasted")
	})
}

// Ranges open many connections, each of which takes its share of the link.
func TestProtectedWritesPassABacklogInRanges(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		const records, delay, window = 1500, 25 * time.Millisecond, 64 << 10
		require.NoError(s, s.clusters[primary].CreateTopic("bulk", 1, nil))
		s.Net.SetLink(primary, standby, simnet.Link{Delay: delay, Window: window, Rate: 6e6, Shared: true})
		s.Net.SetLink(standby, primary, simnet.Link{Delay: delay})
		s.reloadWith("limits: {mirror_memory: 30MiB}") // new connections find the longer round trip
		time.Sleep(10 * time.Second)
		s.awaitCheck(primary, standby)
		began := time.Now()
		s.pile(s.direct(primary), "bulk", records)
		s.flows(clients[primary], 20_000)
		copied := s.stored(standby, "bulk")
		overOne := int64(time.Since(began)/(2*delay)) * window / piledBytes // a connection carries one TCP window in each round trip
		require.Greater(s, copied, 2*overOne, "more than two connections have carried it")
		require.Less(s, copied, int64(records), "the backlog has lasted")
	})
}

// After a switch, the mirror reads through the proxy's handlers, which need memory for each response.
func TestProtectedWritesPassABacklogThatFillsTheMemory(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		require.NoError(s, s.clusters[primary].CreateTopic("bulk", 16, nil))
		s.reloadWith("limits: {mirror_memory: 8MiB, proxy_memory: 32MiB, fetch_upstream_max_bytes: 16MiB}")
		time.Sleep(10 * time.Second)
		s.switchTo(primary, standby)
		s.awaitProtected(primary, "t")
		s.awaitCheck(standby, primary)
		s.Net.SetLink("at-"+primary, primary+"-broker-0", simnet.Link{Rate: 400_000})
		s.pile(s.client(standby, kgo.RecordPartitioner(kgo.RoundRobinPartitioner())), "bulk", 400)
		s.flows(clients[standby], 70_000)
		require.Less(s, s.stored(primary, "bulk"), int64(400), "the backlog has lasted")
	})
}

func TestProtectedWritesPassTheRateLimit(t *testing.T) {
	runProtected(t, holding+", max_bytes_per_second: 64KiB", func(s *twoSites, clients map[string]*kgo.Client) {
		s.pile(s.direct(primary), "other", 30)
		s.flows(clients[primary], 50_000)
		require.Less(s, s.stored(standby, "other"), int64(12), "the others get only what protected topics leave of the limit")
		s.await(2*time.Minute, func() error {
			if n := s.stored(standby, "other"); n < 30 {
				return fmt.Errorf("%d records are copied", n)
			}
			return nil
		})
	})
}

func TestProtectedWritesPassTheFirstCopyOfAProtectedTopic(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		require.NoError(s, s.clusters[primary].CreateTopic("t-old", 20, nil))
		old := s.direct(primary, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
		s.pile(old, "t-old", 400)
		s.narrow()
		s.start(primary)
		s.start(standby)
		require.NoError(s, s.instances[primary].AwaitReady(20*time.Second))
		require.NoError(s, s.instances[standby].AwaitReady(20*time.Second))
		s.awaitProtected(standby, "t")
		s.flows(s.client(primary), 0)
		require.Less(s, s.stored(standby, "t-old"), int64(400), "the first copy has lasted")
		s.link(false)
		s.awaitProtected(standby, "t", "t-old")
	}, func(s *twoSites) { s.mirrorKeys = holding })
}

// A record that is written past the front makes a compacted copy begin again, while its own clients wait.
func TestProtectedWritesPassARebuild(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		require.NoError(s, s.clusters[primary].CreateTopic("t-keys", 1, map[string]string{"cleanup.policy": "compact"}))
		s.pile(clients[primary], "t-keys", 30)
		s.awaitProtected(standby, "t", "t-keys")
		s.Net.SetLink("at-"+standby, standby+"-broker-0", simnet.Link{Rate: 100_000})
		s.pile(s.direct(standby), "t-keys", 1)
		s.await(time.Minute, func() error {
			if n := s.stored(standby, "t-keys"); n <= 31 {
				return fmt.Errorf("no rebuild has begun: the log has %d offsets", n)
			}
			return nil
		})
		s.flows(clients[primary], 0)
		require.Less(s, s.stored(standby, "t-keys"), int64(61), "the rebuild has lasted")
	})
}

// The first write to a new protected topic waits for that topic's fill, but not for the seats and the limit of the others.
func TestProtectedWritesPassOtherFills(t *testing.T) {
	keys := holding + `, max_bytes_per_second: 64KiB, same_offsets: {enabled: true, room: 1000000, room_for: ["bulk", "t-new"]}`
	runProtected(t, keys, func(s *twoSites, clients map[string]*kgo.Client) {
		require.NoError(s, s.clusters[primary].CreateTopic("bulk", 8, nil))
		s.await(2*time.Minute, func() error {
			if s.stored(standby, "bulk") == 0 {
				return errors.New("no fill has begun")
			}
			return nil
		})
		require.NoError(s, s.clusters[primary].CreateTopic("t-new", 1, nil))
		s.arrives(s.send(clients[primary], "t-new", "first"), 5*time.Second)
		s.flows(clients[primary], 0)
		require.Less(s, s.stored(standby, "bulk"), int64(8_000_000), "the fills have lasted")
	})
}
