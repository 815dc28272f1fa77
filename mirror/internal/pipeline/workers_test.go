package pipeline

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
)

func TestFetchesGrowWithTheRoundTrip(t *testing.T) {
	const own, all = 1 << 20, 16 << 20
	for _, c := range []struct {
		n    int
		rtt  time.Duration
		want int32
	}{
		{1, 0, 4 * own},
		{1, 3 * time.Millisecond, 4 * own},
		{8, 0, 2 * own},
		{100, 0, own},
		{1, 20 * time.Millisecond, 5 << 20},
		{1, 100 * time.Millisecond, all}, // what 50 MB/s on one partition need is 5 MB
		{1, time.Hour, all},
		{4, 100 * time.Millisecond, 4 << 20},
		{16, 100 * time.Millisecond, own},
		{1000, 100 * time.Millisecond, own}, // the response ends at its own limit
	} {
		require.Equal(t, c.want, scalePartitionBytes(own, all, c.n, c.rtt), "%d partitions, %v", c.n, c.rtt)
	}
	require.EqualValues(t, 100, scalePartitionBytes(own, 100, 1, time.Second), "never more than an answer has")
}

// While partitions join, a fetch without data is not held for long: it would keep out those that come meanwhile. Each
// arrival makes the waits short anew, and nothing else does.
func TestFetchesWaitLittleForNewcomers(t *testing.T) {
	const most = 500 * time.Millisecond
	var c joinWait
	got := func(n int) time.Duration { return c.wait(n, 0, most) }
	require.Equal(t, busyWait, got(1))
	require.Equal(t, 2*busyWait, got(1))
	require.Equal(t, busyWait, got(500), "499 have joined")
	for w := 2 * busyWait; w < most; w *= 2 {
		require.Equal(t, w, got(500))
	}
	require.Equal(t, most, got(500))
	require.Equal(t, most, got(499), "one that leaves")
	require.Equal(t, busyWait, c.wait(500, 0, busyWait), "never above what others ask for")
	require.Equal(t, busyWait, c.wait(499, 0, busyWait))
	require.Equal(t, 2*busyWait, got(498))
	require.Equal(t, 100*time.Millisecond, c.wait(1001, 1000, most), "the source reads all quiet ones for each request")
	require.Equal(t, most, c.wait(1002, 10_000, most))
}

// A partition that changes its lane is roused, and both fetch sessions change. A proxy at the source must look it up again.
func TestAPartitionThatJoinsACrowdMovesNoOther(t *testing.T) {
	var all []*Pipeline
	for n := range int32(2000) {
		all = append(all, &Pipeline{topic: fmt.Sprint("t", n/100), partition: n % 100 * 4}) // of one broker in four
	}
	sortParts(all)
	before, after := splitIntoLanes(all[1:], farLanes), splitIntoLanes(all, farLanes)
	for lane := range farLanes {
		require.Subset(t, after[lane], before[lane])
		require.InDelta(t, len(all)/farLanes, len(after[lane]), 25)
	}
	for _, some := range splitIntoLanes(all[:farLanes], farLanes) {
		require.Len(t, some, 1, "a few have a connection each")
	}
}

func TestWhatMakesADestinationSlow(t *testing.T) {
	var r produceLatency
	after := func(n int, took time.Duration, size int) bool {
		for range n {
			r.add(took, 0, size, 1)
		}
		return r.eagerness() > chunks.Uncompressed
	}
	require.False(t, after(1, time.Second, 1000), "one pause")
	require.False(t, after(100, 16*time.Millisecond, 8<<20), "large requests")
	require.True(t, after(20, 5*time.Millisecond, 128<<10))
	require.False(t, after(20, time.Millisecond, 512<<10))
}

func TestSharedRoundTripsCountForLess(t *testing.T) {
	for batches, want := range map[int]chunks.Eagerness{
		1:   chunks.Compressed,
		4:   chunks.Uncompressed,
		8:   chunks.Uncompressed,
		9:   chunks.OnlySmall,
		100: chunks.OnlySmall,
	} {
		var r produceLatency
		size := batches * 128 << 10
		for range 100 {
			r.add(time.Duration(size)*perByte+3*slowTrip, 0, size, batches)
		}
		require.Equal(t, want, r.eagerness(), "%d batches in a request", batches)
	}
}

func TestDistanceCountsFromTheFirstRequest(t *testing.T) {
	for batches, want := range map[int]chunks.Eagerness{1: chunks.Compressed, 12: chunks.Compressed, 100: chunks.OnlySmall} {
		var r produceLatency
		r.add(5*time.Millisecond, 4*time.Millisecond, batches*20<<10, batches)
		require.Equal(t, want, r.eagerness(), "%d batches in a request", batches)
	}
}

// With several connections, each response is only a part of the bytes in flight, and so of the memory in use.
func TestResponsesOverSeveralConnections(t *testing.T) {
	ws := testWorkers()
	f := newFetcher(ws, laneKey{broker: 1}, "")
	most := func(lanes int32) int32 { f.lanes.Store(lanes); return f.maxBytes() }
	require.EqualValues(t, 16<<20, most(0))
	require.EqualValues(t, 16<<20, most(1))
	require.EqualValues(t, 2*farResponseBytes, most(farLanes/2))
	require.EqualValues(t, farResponseBytes, most(farLanes))
	ws.Tuning.FetchMaxBytes = 1000
	require.EqualValues(t, 1000, most(farLanes))
	ws.Source.MaxFrame = 800
	require.EqualValues(t, 700, most(farLanes))
}

func TestWorkersFollowThePipelines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := flowing(t)
		fetchers := func() int {
			time.Sleep(2 * routePause)
			n, _ := p.ws.Load()
			return n
		}
		require.Zero(t, fetchers(), "nothing runs before Run")
		ctx, cancel := context.WithCancel(t.Context())
		var run sync.WaitGroup
		run.Go(func() { p.ws.Run(ctx) })
		require.Equal(t, 1, fetchers())
		require.Contains(t, p.Snapshot().Error, "no network")
		p.SetLeaders(conns.NoLeader(), broker1)
		require.Zero(t, fetchers())
		p.SetLeaders(broker1, broker1)
		require.Equal(t, 1, fetchers())
		p.Close()
		require.Zero(t, fetchers())
		cancel()
		run.Wait()
	})
}

func TestAFetcherTakesTheConnectionThatWasMadeAhead(t *testing.T) {
	cluster := fakekafka.Start(t, kfake.NumBrokers(1))
	ws, addr := testWorkers(), cluster.ListenAddrs()[0]
	ws.Source = (&kconn.Dialer{}).Init()
	pool := conns.NewPool(ws.Source)
	defer pool.Close()
	ws.SourcePool = pool
	pool.Warm(t.Context(), addr)
	f := newFetcher(ws, laneKey{}, addr)
	_, ahead := pool.Unused(addr)
	c, err := f.dial(t.Context())
	require.NoError(t, err)
	require.Same(t, ahead, c)
	require.NotNil(t, c.Alloc, "its answers count against the memory")
	c.Close()
	other, err := f.dial(t.Context())
	require.NoError(t, err)
	require.NotSame(t, c, other, "there was one")
	other.Close()
}

func TestASlowBrokerIsFarOnlyIfMoreConnectionsAreNeeded(t *testing.T) {
	var d brokerDistance
	for range 100 {
		require.False(t, d.update(50*time.Millisecond, FarAway, false))
	}
	require.True(t, d.update(50*time.Millisecond, FarAway, true))
	require.True(t, d.far)
	require.False(t, d.update(50*time.Millisecond, FarAway, false), "it stays far after the backlog")
	require.True(t, d.update(time.Millisecond, FarAway, true), "it was only busy")
	require.False(t, d.far)

	d = brokerDistance{}
	for n := 1; n <= 2*rttSamples; n++ {
		require.Equal(t, n == rttSamples, d.update(2*FarAway, FarAway, true))
	}
}
