//go:build long

//test:part sites

package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// The topic of the load has enough partitions for both instances of a site to own some.
const (
	payments          = "payments"
	paymentPartitions = 6
)

// told is a record at the offset of which a producer or a consumer has heard.
type told struct {
	partition int32
	offset    int64
	value     string
}

func toldOf(r *kgo.Record) told { return told{r.Partition, r.Offset, string(r.Value)} }

// LOCKSTEP_DEATHS sets the number of deaths.
func TestZeroLossOutlivesEachSite(t *testing.T) {
	deaths, err := strconv.Atoi(cmp.Or(os.Getenv("LOCKSTEP_DEATHS"), "4"))
	require.NoError(t, err)
	var first sync.Once
	ready := func(m *mortal) {
		m.protected()
		first.Do(func() { m.inUse.machines[0].once("lockstep drill --json", "1 topic protected; zero_loss adds") })
	}
	killUnderLoad(t, deaths, "--zero-loss "+payments, ready, func(report string, missing []told) {
		require.Empty(t, missing)
		require.Contains(t, report, "Nothing that a front has acknowledged or shown is missing in "+payments)
	})
}

// This is the control, which shows that the load and the deaths can lose records.
func TestWithoutZeroLossASiteLosesRecords(t *testing.T) {
	lost := 0
	killUnderLoad(t, 2, "", func(m *mortal) { m.follows("") }, func(report string, missing []told) {
		lost += len(missing)
		require.NotContains(t, report, "Nothing that a front")
	})
	require.Positive(t, lost)
}

// killUnderLoad lets each site die in turn, then each cluster alone, and so on. After each failover, judge gets the records
// that clients have ever heard of, and that the surviving cluster doesn't have at those offsets.
func killUnderLoad(t *testing.T, deaths int, flags string, ready func(*mortal), judge func(report string, missing []told)) {
	m := newMortal(t, mortalOptions{deaths: deaths, flags: flags, prepare: func(c *country) {
		require.NoError(t, content.CreateTopic(c.ctx, c.sites[0].kafka.Bootstrap(), payments, paymentPartitions, kept()))
	}})
	heard := map[told]bool{}
	for n := range deaths {
		began := time.Now()
		if n > 0 {
			m.revive()
		}
		ready(m)
		dies, wholeSite := m.inUse.name, n%4 < 2
		end := m.load(n, heard)
		report := m.die(wholeSite)
		end()
		var missing []told
		there := m.readAll(n)
		for r := range heard {
			if !there[r] {
				missing = append(missing, r)
				delete(heard, r)
			}
		}
		t.Logf("Death %d, of %s (whole site: %t), took %s: %d records that clients have heard of are there, and %d are missing.",
			n+1, dies, wholeSite, time.Since(began).Round(time.Second), len(heard), len(missing))
		judge(report, missing)
	}
}

// load starts a producer and a consumer at each site, and returns when all are at work. They add to heard until end is called.
func (m *mortal) load(round int, heard map[told]bool) (end func()) {
	const enough = 500
	ctx, cancel := context.WithCancel(m.ctx)
	var mu sync.Mutex
	var working sync.WaitGroup
	var atWork atomic.Int32
	listener := func() func(*kgo.Record) {
		n := 0
		return func(r *kgo.Record) {
			mu.Lock()
			defer mu.Unlock()
			heard[toldOf(r)] = true
			n++
			if n == enough {
				atWork.Add(1)
			}
		}
	}
	for _, p := range m.sites {
		producer := m.clientAt(p, kgo.DefaultProduceTopic(payments), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
		consumer := m.clientAt(p, kgo.ConsumeTopics(payments), kgo.ConsumeStartOffset(kgo.NewOffset().AtEnd()))
		acknowledged, read := listener(), listener()
		working.Go(func() {
			var sent sync.WaitGroup
			defer sent.Wait()
			defer producer.Close()
			for n := 0; backoff.Sleep(ctx, 2*time.Millisecond); n++ {
				sent.Add(1)
				producer.Produce(ctx, kgo.StringRecord(fmt.Sprint(round, "/", p.name, "/", n)), func(r *kgo.Record, err error) {
					defer sent.Done()
					if err == nil {
						acknowledged(r)
					}
				})
			}
		})
		working.Go(func() {
			defer consumer.Close()
			for ctx.Err() == nil {
				consumer.PollFetches(ctx).EachRecord(read)
			}
		})
	}
	end = func() { cancel(); working.Wait() }
	m.Cleanup(end)
	until(ctx, m.T, "all clients are at work", func() bool { return int(atWork.Load()) == 2*len(m.sites) })
	return end
}

// readAll writes a last record to each partition, and reads up to those.
func (m *mortal) readAll(round int) map[told]bool {
	cl := m.clientAt(m.inUse, kgo.ConsumeTopics(payments), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(m.ctx, 90*time.Second)
	defer cancel()
	last := fmt.Sprint("the end of round ", round)
	for p := range int32(paymentPartitions) {
		cl.Produce(ctx, &kgo.Record{Topic: payments, Partition: p, Value: []byte(last)}, nil)
	}
	there, ended := map[told]bool{}, map[int32]bool{}
	for len(ended) < paymentPartitions {
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			there[toldOf(r)] = true
			if string(r.Value) == last {
				ended[r.Partition] = true
			}
		})
		require.NoError(m, ctx.Err(), "only the partitions %v were read to their ends", ended)
	}
	return there
}
