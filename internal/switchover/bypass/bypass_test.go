package bypass

import (
	"context"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// rig has a cluster with the topic orders, and the counts of the instances a and b.
type rig struct {
	*kfake.Cluster
	t      *bubble.T
	counts Counts
	left   time.Time
}

func (r *rig) write(records int, opts ...kgo.Opt) {
	cl := fakekafka.Client(r.t, r.Cluster, opts...)
	transactional := len(opts) > 0
	if transactional {
		require.NoError(r.t, cl.BeginTransaction())
	}
	for range records {
		require.NoError(r.t, cl.ProduceSync(r.t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
	}
	if transactional {
		require.NoError(r.t, cl.EndTransaction(r.t.Context(), kgo.TryCommit))
	}
}

func (r *rig) count(instance string, name []byte, c ledger.RecordCount) {
	r.counts[instance].Topics[ledger.HashTopic(name)] = c
}

func (r *rig) cluster() Cluster {
	return Cluster{
		Client:        fakekafka.Client(r.t, r.Cluster),
		Wanted:        func(partkey.Key) bool { return true },
		IDs:           func(string) []ledger.ID { return nil },
		LastFrontExit: func() time.Time { return r.left },
		Count: func(context.Context) Counts {
			counts := maps.Clone(r.counts)
			for id, passed := range counts {
				if passed != nil {
					counts[id] = &ledger.Passed{Run: passed.Run, Topics: maps.Clone(passed.Topics), Unsettled: passed.Unsettled}
				}
			}
			return counts
		},
	}
}

func TestOnlyRecordsThatNoFrontHasPassedOnAreBlamed(t *testing.T) {
	const well, blamed = "no topic has got more records", "somebody has written to topic orders past the front"
	orders := []byte("orders")
	two := func(r *rig) { r.write(2) }
	for name, c := range map[string]struct {
		before, then func(*rig)
		says         string
	}{
		"past the front": {then: two, says: blamed},
		"one too many":   {then: func(r *rig) { r.write(3); r.count("a", orders, ledger.RecordCount{Offsets: 2}) }, says: blamed},
		"a transaction":  {then: func(r *rig) { r.write(1, kgo.TransactionalID("app")) }, says: blamed},
		"by name and by id": {says: well, then: func(r *rig) {
			r.write(2)
			r.count("a", orders, ledger.RecordCount{Offsets: 1})
			r.count("b", r.TopicInfo("orders").TopicID[:], ledger.RecordCount{Offsets: 1})
		}},
		"retries": {then: func(r *rig) { r.write(2); r.count("a", orders, ledger.RecordCount{Offsets: 4}) }, says: well},
		"a marker": {
			then: func(r *rig) {
				r.write(2, kgo.TransactionalID("app"))
				r.count("a", orders, ledger.RecordCount{Offsets: 2})
			},
			says: well,
		},
		"Lockstep's own": {then: func(r *rig) { r.write(2, kgo.TransactionalID(ledger.TransactionalIDPrefix+"late")) }, says: well},
		"a restart":      {then: func(r *rig) { r.write(2); r.counts["b"].Run = "second" }, says: "in 1.0 s, " + well},
		"come and gone":  {then: func(r *rig) { r.write(2); r.left = time.Now() }, says: "in 1.0 s, " + well},
		"an older release": {
			before: func(r *rig) { r.counts["b"] = nil }, then: two,
			says: "not known whether somebody writes to topic orders past the front, because instance b has not told",
		},
		"an older release without clients": {
			before: func(r *rig) { r.counts["b"] = nil },
			then:   func(r *rig) { r.write(2); r.count("a", orders, ledger.RecordCount{Offsets: 2}) },
			says:   well,
		},
		"writes under way": {before: func(r *rig) { r.counts["b"].Unsettled.Add(ledger.HashTopic(orders)) }, then: two, says: slowBrokers},
		"an old format":    {then: func(r *rig) { r.write(2); r.count("a", orders, ledger.RecordCount{Uncounted: 1}) }, says: oldFormat},
		"no cluster":       {then: func(r *rig) { r.Close() }, says: "it is not known whether somebody writes past the front"},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			r := &rig{t: t, Cluster: fakekafka.Start(t, kfake.SeedTopics(1, "orders")), counts: Counts{}}
			for _, id := range []string{"a", "b"} {
				r.counts[id] = &ledger.Passed{Run: "first", Topics: map[ledger.TopicHash]ledger.RecordCount{}}
			}
			if c.before != nil {
				c.before(r)
			}
			var w Detector
			cluster := r.cluster()
			require.Equal(t, switchover.OK, w.Gate(t.Context(), cluster, 0).Level)
			c.then(r)
			time.Sleep(time.Second)
			g := w.Gate(t.Context(), cluster, 0)
			require.Contains(t, g.Text, c.says)
			require.NotEqual(t, switchover.No, g.Level, "nobody writes any more")
		})
	}
}
