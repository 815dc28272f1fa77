package journal

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// openFar returns a Journal whose packets take that long each way.
func openFar(t *bubble.T, c *kfake.Cluster, way time.Duration) *Journal {
	t.Net.SetLink("far", simnet.Anywhere, simnet.Link{Delay: way})
	t.Net.SetLink(simnet.Anywhere, "far", simnet.Link{Delay: way})
	return open(t, c, kgo.Dialer(t.Net.Host("far", "front").DialContext))
}

func safeOffset(j *Journal) (safe int64) {
	j.Read(func(s *zeroloss.State) { safe = s.Part(partkey.Of("a", 0)).Safe })
	return safe
}

func requireSameState(t *bubble.T, want, got *Journal) {
	want.Read(func(w *zeroloss.State) {
		got.Read(func(g *zeroloss.State) { require.Equal(t, w, g) })
	})
}

// The second safe offset is written just after the response that has the first.
func TestAnAwaitedRecordTakesOneWay(t *testing.T) {
	for _, way := range []time.Duration{time.Millisecond, 20 * time.Millisecond, 300 * time.Millisecond} {
		bubble.Sub(t, way.String(), func(t *bubble.T) {
			c := fakekafka.Start(t, kfake.NumBrokers(1))
			near := open(t, c)
			far := openFar(t, c, way)
			require.NoError(t, near.Append(t.Context(), claim()))
			for safe := int64(2); safe < 10; safe += 2 {
				time.Sleep(4*way + 2*idlePause)
				var writer sync.WaitGroup
				var written time.Time
				writer.Go(func() {
					time.Sleep(way)
					_, _ = near.Write(t.Context(), mark(safe-1)) // awaitSafe notices a failure
					_, _ = near.Write(t.Context(), mark(safe))
					written = time.Now()
				})
				awaitSafe(t, far, safe)
				writer.Wait()
				require.LessOrEqual(t, time.Since(written), way+time.Millisecond/2, "offset %d", safe)
			}
		})
	}
}

func TestAReaderThatNobodyWaitsForFetchesSeldom(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const records = 1000
		c := fakekafka.Start(t, kfake.NumBrokers(1))
		j := open(t, c)
		require.NoError(t, j.Append(t.Context(), claim()))
		var fetches atomic.Int64
		c.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
			fetches.Add(1)
			return nil, nil, false
		})
		began := time.Now()
		for n := range int64(records) {
			_, err := j.Write(t.Context(), mark(n+1))
			require.NoError(t, err)
			time.Sleep(time.Millisecond)
		}
		time.Sleep(2 * idlePause)
		require.EqualValues(t, records, safeOffset(j))
		require.LessOrEqual(t, fetches.Load(), int64(time.Since(began)/idlePause)+1)
	})
}

// The first request of a pipeline times out. Two records are written before the broker handles the next, which gets only the second.
func TestAPipelinedResponseLeavesNoGap(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakekafka.Start(t, kfake.NumBrokers(1))
		near := open(t, c)
		far := openFar(t, c, 20*time.Millisecond)
		end := near.Position()
		skipped := make(chan struct{})
		written := make(chan struct{})
		var delayed atomic.Bool
		c.ControlKey(int16(kmsg.Fetch), func(r kmsg.Request) (kmsg.Response, error, bool) {
			fetch, _ := r.(*kmsg.FetchRequest)
			if fetch.Topics[0].Partitions[0].FetchOffset == end+1 && !delayed.Swap(true) {
				close(skipped)
				c.SleepControl(func() { <-written })
			}
			return nil, nil, false
		})
		far.Prefetch()
		<-skipped
		_, err := near.Write(t.Context(), claim())
		require.NoError(t, err)
		_, err = near.Write(t.Context(), mark(5))
		require.NoError(t, err)
		close(written)
		awaitSafe(t, far, 5)
		awaitSafe(t, near, 5)
		requireSameState(t, near, far)
	})
}

// Offsets beyond the log's end are refused by the broker. That must not count as a failure, which would discard the state.
func TestAWaitWithoutRecordsKeepsTheJournalReadable(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakekafka.Start(t, kfake.NumBrokers(1))
		far := openFar(t, c, 20*time.Millisecond)
		require.NoError(t, far.Append(t.Context(), claim(), mark(5)))
		for range 1000 {
			far.Prefetch()
			time.Sleep(10 * time.Millisecond)
			require.False(t, far.FetchOverdue())
			require.EqualValues(t, 5, safeOffset(far))
		}
	})
}
