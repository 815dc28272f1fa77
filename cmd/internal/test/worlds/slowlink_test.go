package worlds

import (
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// A bulky record needs 75 s on a link that crawls. That is more than any timeout for one request, and no smaller request helps.
const (
	bulkyBytes = 900_000
	crawlRate  = 12_000
)

type slowSite struct{ *estate.Deployment }

func runSlow(t *testing.T, shape world.Shape, f func(slowSite)) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		s := slowSite{
			estate.Start(w, estate.Options{
				Shape:   shape,
				Topics:  []string{"far"},
				Mirrors: []estate.Mirror{{Name: "dc1", Keys: estate.WithWaves()}},
			}),
		}
		s.ExpectEventually("status --check", 0, "")
		f(s)
	})
}

func (s slowSite) crawl(from, to string) { s.Net.SetLink(from, to, simnet.Link{Rate: crawlRate}) }

func (s slowSite) writer(address string, opts ...kgo.Opt) *kgo.Client {
	return s.Client(s.Net.Host("writers", "writer"), address, append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
}

func (s slowSite) put(cl *kgo.Client, records, size int) {
	for range records {
		r := &kgo.Record{Topic: "far", Value: make([]byte, size)}
		_, _ = rand.Read(r.Value)
		require.NoError(s, cl.ProduceSync(s.Context(), r).FirstErr())
	}
}

// awaitStored also demands that no request was given up, because one that was may have landed all the same.
func (s slowSite) awaitStored(c *world.Cluster, topic string, records int64) {
	s.Helper()
	adm := s.Admin(c)
	require.Eventually(s, func() bool {
		var n int64
		ends, _ := adm.ListEndOffsets(s.Context(), topic) // the topic may not exist yet
		ends.Each(func(o kadm.ListedOffset) { n += max(o.Offset, 0) })
		return n >= records
	}, 2*time.Minute, time.Second)
	require.NotRegexp(s, "i/o timeout|deadline exceeded", s.Logged(0)+s.Logged(1))
}

// On the way back, the proxy in between gathers each response before the mirror gets a byte of it.
func TestASlowLinkCopiesInBothDirections(t *testing.T) {
	runSlow(t, world.TwoSites, func(s slowSite) {
		s.crawl("old", "new")
		s.put(s.writer(s.Source.Addr(0)), 1, bulkyBytes)
		s.awaitStored(s.Destination, "far", 1)
		s.Net.ResetLinks()
		s.Switch("dc1", "--to new")
		s.ExpectEventually("switch --check --to old", 0, "yes")
		cl := s.writer(s.Front("dc1"))
		for broker := range 2 {
			s.crawl(fmt.Sprint("new-broker-", broker), "old")
		}
		s.put(cl, 1, bulkyBytes)
		s.awaitStored(s.Source, "far", 2)
	})
}

func TestASlowDestinationGetsSpoolAndRecords(t *testing.T) {
	runSlow(t, world.Alone, func(s slowSite) {
		s.crawl("new", "new")
		cl := s.writer(s.Source.Addr(0), kgo.TransactionalID("long"), kgo.TransactionTimeout(10*time.Minute))
		require.NoError(s, cl.BeginTransaction())
		s.put(cl, 1, bulkyBytes/4)
		s.awaitStored(s.Destination, "__lockstep_spool_far", 1)
		require.NoError(s, cl.EndTransaction(s.Context(), kgo.TryCommit))
		s.awaitStored(s.Destination, "far", 1)
		s.put(s.writer(s.Source.Addr(0)), 1, bulkyBytes)
		s.awaitStored(s.Destination, "far", 2)
	})
}

func TestVerbsOutlastASlowLink(t *testing.T) {
	runSlow(t, world.Alone, func(s slowSite) {
		cl := s.writer(s.Source.Addr(0))
		s.crawl("old", "new")
		s.put(cl, 1, bulkyBytes/2)
		s.Expect("failover --topic far --timeout 5m", 0, "")
		s.awaitStored(s.Destination, "far", 1)

		s.crawl(simnet.Anywhere, "operator")
		s.crawl("operator", simnet.Anywhere)
		s.Expect("verify", 0, "1 record")
		s.put(cl, 20, 10_000)
		s.Expect("late append --all", 0, "20 ")
		s.Expect("failback --topic far --discard-local", 0, "")
		s.Expect("diverged export --all --output diverged.jsonl", 0, "Exported 20 records")
		s.Switch("dc1")
		s.Expect("detach --topic far --rewrite --discard-hidden", 0, "(?i)detached")
	})
}
