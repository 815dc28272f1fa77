//go:build long

//test:part crowd

package crowd

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// The judge rests on what the drivers report. So it is tried on the real drivers, with each library in each role, at a plain broker. It
// finds nothing at first, and then exactly the records that the test has written again or deleted.
func TestCrowdJudgeFindsPlantedRecords(t *testing.T) {
	testkafka.Require(t, "python3")
	bootstrap := testkafka.Start(t, testkafka.Options{}).Bootstrap()
	for name, clients := range map[string][]Client{"twenty": Twenty(), "others": Others()} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			c := workingCrowd(ctx, t, bootstrap, name, clients)
			verify := func() Result {
				v, err := c.Verify(ctx, bootstrap)
				require.NoError(t, err)
				return v
			}
			v := verify()
			require.NoError(t, v.Err())
			require.Zero(t, v.PlainDoubled)

			cl, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.RecordPartitioner(kgo.ManualPartitioner()))
			require.NoError(t, err)
			defer cl.Close()
			doubled, plainDoubled := doubleRecords(ctx, t, c, cl)
			v = verify()
			require.ElementsMatch(t, doubled, v.Faults[Doubled])
			require.Equal(t, plainDoubled, v.PlainDoubled)
			require.Empty(t, v.Faults[Lost])

			lost := loseRecords(ctx, t, c, cl, bootstrap)
			require.ElementsMatch(t, lost, verify().Faults[Lost])
		})
	}
}

// workingCrowd returns a crowd that has worked in two sets of processes, as the clients of a deployment that is restarted.
func workingCrowd(ctx context.Context, t *testing.T, bootstrap, prefix string, clients []Client) *Crowd {
	c, err := New(ctx, Options{
		Clients: clients, Dir: t.TempDir(), Prefix: prefix, Partitions: 2, Tick: 400 * time.Millisecond, Burst: 2, WaitLimit: 2 * time.Minute,
	})
	require.NoError(t, err)
	t.Cleanup(func() {
		c.Close()
		if t.Failed() {
			t.Log(c.Tail())
		}
	})
	require.NoError(t, c.CreateTopics(ctx, bootstrap))
	require.NoError(t, c.Start(bootstrap))
	require.NoError(t, c.AwaitProgress(ctx))
	require.NoError(t, c.AwaitCommits(ctx, bootstrap))
	require.NoError(t, c.Stop(ctx))
	require.NoError(t, c.Start(bootstrap))
	require.NoError(t, c.AwaitProgress(ctx))
	return c
}

// doubleRecords writes each producer's first record again, to partition 1. It returns the copies for which the judge must report a fault,
// and the number of the other copies, whose producers have no producer id.
func doubleRecords(ctx context.Context, t *testing.T, c *Crowd, cl *kgo.Client) (doubled []string, plainDoubled int) {
	for name, p := range c.history.producers {
		require.Contains(t, p.acks, 0, name)
		r := p.acks[0].record
		again := &kgo.Record{Topic: c.topic(p.Topic), Partition: 1, Value: fmt.Appendf(nil, "%s %d %d", name, r.number, r.try)}
		require.NoError(t, cl.ProduceSync(ctx, again).FirstErr())
		r.partition, r.offset = again.Partition, again.Offset
		if p.Role == Plain {
			plainDoubled++
		} else {
			doubled = append(doubled, r.String())
		}
	}
	return doubled, plainDoubled
}

// loseRecords deletes the beginning of partition 0 of each topic, up to the second record of each of its producers. It returns the records
// that are lost. It takes them from the log, and not from the drivers' reports. A first record isn't lost, because its copy remains.
func loseRecords(ctx context.Context, t *testing.T, c *Crowd, cl *kgo.Client, bootstrap string) (lost []string) {
	log, err := c.read(ctx, bootstrap)
	require.NoError(t, err)
	startOf := map[int]int64{} // by topic
	for _, r := range log {
		if r.number == 1 {
			startOf[r.producer.Topic] = max(startOf[r.producer.Topic], r.offset+1)
		}
	}
	losers := map[*producer]bool{}
	for _, r := range log {
		if r.number > 0 && r.partition == 0 && r.offset < startOf[r.producer.Topic] {
			lost = append(lost, r.String())
			losers[r.producer] = true
		}
	}
	require.Len(t, losers, len(c.history.producers))
	var starts kadm.Offsets
	for topic, start := range startOf {
		starts.AddOffset(c.topic(topic), 0, start, -1)
	}
	deleted, err := kadm.NewClient(cl).DeleteRecords(ctx, starts)
	require.NoError(t, err)
	require.NoError(t, deleted.Error())
	return lost
}
