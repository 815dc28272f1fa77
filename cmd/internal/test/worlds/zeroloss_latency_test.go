package worlds

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// localTrip is what a request to a broker at the same site takes in a world.
const localTrip = 500 * time.Microsecond

// setRoundTrip puts the sites that far apart.
func (s *twoSites) setRoundTrip(roundTrip time.Duration) {
	for _, site := range []string{primary, standby} {
		s.Net.SetLink(site, otherSite(site), simnet.Link{Delay: (roundTrip - localTrip) / 2})
	}
}

// steadyWaits lets producers take turns, with 500 writes a second. It returns the sorted times until the writes were acknowledged.
func (s *twoSites) steadyWaits(producers []*kgo.Client, topic string, partitions, writes int) []time.Duration {
	waits := make([]time.Duration, writes)
	errs := make([]error, writes)
	var all sync.WaitGroup
	random := rand.New(rand.NewPCG(1, 1))
	for n := range writes {
		r := &kgo.Record{Topic: topic, Partition: int32((n + n/len(producers)) % partitions), Value: make([]byte, 100)}
		all.Go(func() {
			sent := time.Now()
			errs[n] = producers[n%len(producers)].ProduceSync(s.Context(), r).FirstErr()
			waits[n] = time.Since(sent)
		})
		time.Sleep(time.Duration(random.Int64N(int64(4 * time.Millisecond))))
	}
	all.Wait()
	for _, err := range errs {
		require.NoError(s, err)
	}
	slices.Sort(waits)
	return waits
}

// A protected write needs one round trip between the sites, and five at a site: from the producer to the source's broker, for the header,
// the append, the check of the leader epoch and the report. Beyond that, a record waits for the mirror's next Fetch, which takes half a
// round trip in the median and a whole one at most.
func TestAProtectedWriteWaitsOnlyForItsStepsAndTheNextFetch(t *testing.T) {
	const partitions = 4
	for _, roundTrip := range []time.Duration{2 * time.Millisecond, 20 * time.Millisecond} {
		t.Run(fmt.Sprint(roundTrip), func(t *testing.T) {
			runTwoSites(t, func(s *twoSites) {
				require.NoError(s, s.clusters[primary].CreateTopic("tall", partitions, nil))
				s.setRoundTrip(roundTrip)
				s.begin()
				s.awaitProtected(standby, "t", "tall")
				var producers []*kgo.Client
				for range 40 {
					producers = append(producers, s.client(primary, kgo.RecordPartitioner(kgo.ManualPartitioner())))
				}
				s.steadyWaits(producers, "tall", partitions, 500) // The producers connect, and the mirror gets its fetchers.
				waits := s.steadyWaits(producers, "tall", partitions, 1000)
				p50, p99 := waits[len(waits)/2], waits[len(waits)*99/100]
				s.Log("least", waits[0], "p50", p50, "p99", p99)
				steps := roundTrip + 5*localTrip
				require.GreaterOrEqual(s, waits[0], steps)
				require.Less(s, p50, steps+roundTrip*3/5)
				require.Less(s, p99, steps+roundTrip*11/10+2*localTrip)
			}, func(s *twoSites) { s.mirrorKeys = holding })
		})
	}
}
