//go:build long

//test:part source-killed

package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

const (
	killedParts     = 3
	killedProducers = 10
	killedGroups    = 5
	// What was acknowledged longer than this before the kill must be there.
	recordsWithin = time.Second
	groupsWithin  = 1500 * time.Millisecond
	// answerInFlight allows for the time that the source's last response takes to reach Lockstep.
	answerInFlight = 250 * time.Millisecond
)

// TestSourceKilledAtRandom kills the source under load, fails over and returns, LOCKSTEP_FAILOVER_ROUNDS times (default 50). It
// checks promises about time, so it needs a machine that has nothing else to do. Run it with -v for the figures.
func TestSourceKilledAtRandom(t *testing.T) {
	testkafka.Require(t, "python3")
	rounds, err := strconv.Atoi(cmp.Or(os.Getenv("LOCKSTEP_FAILOVER_ROUNDS"), "50"))
	require.NoError(t, err)
	src, dst := testkafka.Start(t, testkafka.Options{Name: "source"}), destination(t, 1)
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{"killed-.*"}})
	var sum killedFigures
	for i := range rounds {
		t.Run(fmt.Sprint("round", i+1), func(t *testing.T) {
			r := &killedRound{t: t, ctx: withTimeout(t, time.Minute), l: l.For(t), src: src, topic: fmt.Sprint("killed-", i+1), sum: &sum}
			require.NoError(t, src.Heal(r.ctx))
			r.loadAndKill()
			r.failOver()
			require.NoError(t, src.Heal(r.ctx)) // its log tells what the report should have said
			r.judgeRecords()
			r.judgeReport()
			r.judgeGroups()
		})
		l.FailBack(t.Context())
		l.Switch(t.Context(), "--to", e2e.Primary)
	}
	require.NotEmpty(t, sum.toWrite)
	slices.Sort(sum.toWrite)
	t.Logf("RESULT %d failovers; from the command to the first local write in every partition: median %v, worst %v",
		len(sum.toWrite), sum.toWrite[len(sum.toWrite)/2], slices.Max(sum.toWrite))
	t.Logf("RESULT %d records acknowledged, %d missing, the oldest from %v before the kill; groups at most %v back",
		sum.acked, sum.lost, sum.oldestLost, sum.groupsBack)
	t.Logf("RESULT %d transactions here, %d of them in only some of their partitions", sum.txns, sum.split)
}

type killedFigures struct {
	toWrite                  []time.Duration
	acked, lost, txns, split int
	oldestLost, groupsBack   time.Duration
}

type killedRound struct {
	t     *testing.T
	ctx   context.Context
	l     *e2e.Lockstep
	src   *testkafka.Cluster
	topic string
	sum   *killedFigures

	killed time.Time
	acks   []clients.Ack
	here   [killedParts]map[int64]string // the mirrored values by offset
	stop   struct {
		Complete   bool
		Groups     control.GroupReport
		Partitions []struct {
			Left   ledger.Left
			Report control.Completeness
		}
	}
}

func (r *killedRound) loadAndKill() {
	t := r.t
	require.NoError(t, content.CreateTopic(r.ctx, r.src.Bootstrap(), r.topic, killedParts, nil))
	load, err := clients.StartLoad(r.ctx, t.TempDir(), r.l.Front(), r.topic, killedParts,
		strings.Fields("plain idempotent transactional transactional transactional group group group"),
		strings.Fields("plain idempotent idempotent transactional transactional group group"))
	require.NoError(t, err)
	defer load.Kill()
	r.l.WaitState(r.ctx, r.topic, killedParts, "MIRRORING")
	working := func(since time.Time) (int, string) {
		var other string
		r.acks, other, err = load.Acks()
		require.NoError(t, err)
		seen := map[string]bool{}
		for _, a := range r.acks {
			if a.At.After(since) {
				seen[a.Client] = true
			}
		}
		return len(seen), other
	}
	for {
		n, other := working(time.Time{})
		if n == killedProducers+killedGroups && len(r.l.Groups(r.ctx, r.topic)) == killedGroups {
			break
		}
		require.NoError(t, r.ctx.Err(), "%d clients work:\n%s", n, other)
		time.Sleep(100 * time.Millisecond)
	}
	steady := time.Now()
	time.Sleep(groupsWithin + 300*time.Millisecond + rand.N(1500*time.Millisecond))
	r.killed = time.Now()
	require.NoError(t, r.src.Kill(1))
	time.Sleep(50 * time.Millisecond) // the clients print their last acknowledgements
	load.Kill()
	n, other := working(steady)
	assert.Equal(t, killedProducers+killedGroups, n, "clients that kept working:\n%s", other)
}

func (r *killedRound) failOver() {
	var took [killedParts]time.Duration
	var first [killedParts]int64
	var writers errgroup.Group
	began := time.Now()
	for p := range int32(killedParts) {
		writers.Go(func() (err error) {
			for ; r.ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
				first[p], err = content.Produce(r.ctx, r.l.Bootstrap(), r.topic, p, content.Batch(time.Now().UnixMilli(), "k", "local"))
				if err == nil {
					break
				}
			}
			took[p] = time.Since(began).Round(time.Millisecond)
			return err
		})
	}
	r.l.FailOver(r.ctx, e2e.Standby)
	r.l.Verb(r.ctx, &r.stop, "failover", "--cluster", e2e.Standby, "--topic", r.topic) // it repeats the report of each partition
	require.NoError(r.t, writers.Wait())
	require.Len(r.t, r.stop.Partitions, killedParts)
	for p, part := range r.stop.Partitions {
		require.Equal(r.t, part.Left.Offset, first[p], "the first local offset")
	}
	r.t.Logf("first local writes after %v", took)
	r.sum.toWrite = append(r.sum.toWrite, slices.Max(took[:]))
}

// judgeRecords goes by the producers' acknowledgements alone.
func (r *killedRound) judgeRecords() {
	t := r.t
	txns := map[string][killedParts]int{}
	for p := range int32(killedParts) {
		recs, err := oracle.Dump(r.ctx, r.l.Bootstrap(), r.topic, p, oracle.ReadCommitted)
		require.NoError(t, err)
		require.Equal(t, "local", string(recs[len(recs)-1].Value))
		r.here[p] = map[int64]string{}
		next := map[string]int{}
		for _, rec := range recs[:len(recs)-1] {
			var name string
			var n int
			_, err := fmt.Sscan(string(rec.Value), &name, &n)
			require.NoError(t, err)
			require.GreaterOrEqual(t, n, next[name], "%v is there twice or out of order", rec)
			next[name], r.here[p][rec.Offset] = n+1, string(rec.Value)
			txn := n / (2 * killedParts)
			if strings.Contains(name, "transactional") {
				require.NotEqual(t, 6, txn%7, "%v was aborted", rec)
				id := fmt.Sprint(name, " ", txn)
				counts := txns[id]
				counts[p]++
				txns[id] = counts
			}
		}
	}
	// The source itself can die between a transaction's markers. judgeReport checks that the report names such a one.
	for id, counts := range txns {
		require.NotContains(t, counts, 1, "transaction %s is in a partition in part", id)
		r.sum.txns++
		if slices.Contains(counts[:], 0) {
			r.sum.split++
			t.Logf("transaction %s has %v records in the partitions", id, counts)
		}
	}
	for _, a := range r.acks {
		if a.Number < 0 {
			continue
		}
		r.sum.acked++
		if value, ok := r.here[a.Partition][a.Offset]; ok {
			require.Equal(t, fmt.Sprint(a.Client, " ", a.Number), value)
			continue
		}
		r.sum.lost++
		r.sum.oldestLost = max(r.sum.oldestLost, r.killed.Sub(a.At).Round(time.Millisecond))
		require.LessOrEqual(t, r.killed.Sub(a.At), recordsWithin, "%+v is missing", a)
		rep := r.stop.Partitions[a.Partition].Report
		require.True(t, a.Offset < rep.SourceEnd || a.At.After(rep.AsOf.Add(-answerInFlight)),
			"%+v is missing, and the report rules that out: %+v", a, rep)
	}
}

// judgeReport replays the source's log up to where the report says that it is here.
func (r *killedRound) judgeReport() {
	t := r.t
	require.False(t, r.stop.Complete, "the source was not asked")
	for p, part := range r.stop.Partitions {
		left, rep := part.Left, part.Report
		require.False(t, rep.SourceResponded || rep.Complete || rep.AsOf.IsZero(), "%+v", rep)
		require.Equal(t, rep.SourceEnd-left.Offset, rep.Missing)
		want, open := map[int64]string{}, map[int64][]*kgo.Record{}
		for _, rec := range r.sourceLog(int32(p), rep.SourceEnd)[:left.Offset] {
			switch {
			case rec.Attrs.IsControl():
				if committed := rec.Key[3] == 1; committed {
					for _, x := range open[rec.ProducerID] {
						want[x.Offset] = string(x.Value)
					}
				}
				delete(open, rec.ProducerID)
			case rec.Attrs.IsTransactional():
				open[rec.ProducerID] = append(open[rec.ProducerID], rec)
			default:
				want[rec.Offset] = string(rec.Value)
			}
		}
		require.Equal(t, want, r.here[p], "partition %d below %d", p, left.Offset)
		require.Len(t, left.Open, len(open), "transactions left out of partition %d", p)
		for _, txn := range left.Open {
			require.Contains(t, open, txn.Producer)
			require.Equal(t, open[txn.Producer][0].Offset, txn.First)
		}
	}
}

// sourceLog reads at least n offsets, with markers and aborted records.
func (r *killedRound) sourceLog(p int32, n int64) (log []*kgo.Record) {
	cl := groupClient(r.t, r.src.Bootstrap(), kgo.KeepControlRecords(), kgo.FetchMaxWait(50*time.Millisecond),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{r.topic: {p: kgo.NewOffset().At(0)}}))
	for int64(len(log)) < n {
		log = append(log, cl.PollFetches(r.ctx).Records()...)
		require.NoError(r.t, r.ctx.Err(), "the source has %d offsets, and the report says %d", len(log), n)
	}
	return log
}

func (r *killedRound) judgeGroups() {
	t, rep := r.t, r.stop.Groups
	here := kadm.NewClient(groupClient(t, r.l.Bootstrap()))
	there := kadm.NewClient(groupClient(t, r.src.Bootstrap()))
	places := map[string]map[int32]kadm.OffsetResponse{}
	var back time.Duration
	for _, a := range r.acks {
		if a.Number >= 0 {
			continue
		}
		if places[a.Client] == nil {
			got, err := here.FetchOffsets(r.ctx, a.Client)
			require.NoError(t, err)
			newest, err := there.FetchOffsets(r.ctx, a.Client)
			require.NoError(t, err)
			places[a.Client] = got[r.topic]
			for p, o := range got[r.topic] {
				require.LessOrEqual(t, o.At, min(newest[r.topic][p].At, r.stop.Partitions[p].Left.Offset), "%s skips records", a.Client)
			}
		}
		if places[a.Client][a.Partition].At >= a.Offset {
			continue
		}
		back = max(back, r.killed.Sub(a.At).Round(time.Millisecond))
		named := slices.ContainsFunc(rep.Offsets, func(o control.UnsyncedOffset) bool {
			return o.Group == a.Client && o.Partition == a.Partition
		})
		assert.True(t, named || a.At.After(rep.LastResponse.Add(-answerInFlight)), "%+v is missing, and the report rules that out", a)
	}
	t.Logf("groups are at most %v back", back)
	r.sum.groupsBack = max(r.sum.groupsBack, back)
	require.LessOrEqual(t, back, groupsWithin)
	require.False(t, rep.SourceResponded)
	require.Zero(t, rep.Unknown)
	require.Equal(t, killedGroups, rep.InSync+rep.NotInSync)
	for _, o := range rep.Offsets {
		require.Equal(t, places[o.Group][o.Partition].At, o.DestinationOffset)
	}
}
