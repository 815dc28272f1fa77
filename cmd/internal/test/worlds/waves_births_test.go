package worlds

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// nursery has clusters that create topics on demand, with two partitions.
type nursery struct{ *estate.Deployment }

// inNursery calls f when some of the waves "middle" and "sinks" have moved.
func inNursery(t *testing.T, shape world.Shape, moved []string, f func(nursery)) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		s := estate.Start(w, estate.Options{
			Shape:   shape,
			Topics:  []string{"in", "out"},
			Mirrors: []estate.Mirror{{Name: "dc1", Keys: estate.WithWaves(sinkWave, middleWave)}},
			Fake:    []kfake.Opt{kfake.AllowAutoTopicCreation(), kfake.DefaultNumPartitions(2)},
		})
		for _, wave := range moved {
			s.Switch(wave)
		}
		time.Sleep(5 * time.Second)
		f(nursery{s})
	})
}

// client begins at one of the two instances.
func (n nursery) client(id string, instance int, opts ...kgo.Opt) *kgo.Client {
	return n.Connect(id, n.Nodes()[instance].Address(world.FrontPort), append(opts, kgo.AllowAutoTopicCreation(), kgo.ProducerLinger(0))...)
}

func (n nursery) write(cl *kgo.Client, topic, value string) error {
	ctx, cancel := context.WithTimeout(n.Context(), 20*time.Second)
	defer cancel()
	return cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(value)}).FirstErr()
}

func (n nursery) create(cl *kgo.Client, topic string, partitions int32) error {
	_, err := kadm.NewClient(cl).CreateTopic(n.Context(), partitions, 1, nil, topic)
	return err
}

// name asks for a topic as Java's consumers do.
func (n nursery) name(id, topic string) {
	_, err := (&kmsg.MetadataRequest{
		AllowAutoTopicCreation: true,
		Topics:                 []kmsg.MetadataRequestTopic{{Topic: &topic}},
	}).RequestWith(n.Context(), n.client(id, 0))
	require.NoError(n, err)
}

func (n nursery) reads(cl *kgo.Client, want ...string) {
	n.Helper()
	ctx, cancel := context.WithTimeout(n.Context(), time.Minute)
	defer cancel()
	var got []string
	for len(got) < len(want) && ctx.Err() == nil {
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
	}
	require.ElementsMatch(n, want, got)
}

func TestANewTopicIsWrittenOnOneCluster(t *testing.T) {
	for _, shape := range []world.Shape{world.Alone, world.TwoSites} {
		t.Run(string(shape), func(t *testing.T) {
			inNursery(t, shape, []string{"sinks", "middle"}, func(n nursery) {
				const rounds = 48
				var topics, acknowledged []string
				var errs [rounds][2]error
				var all sync.WaitGroup
				ids := [2]string{"middle", "shop"}
				for i := range rounds {
					topic := fmt.Sprint("events-", i)
					topics = append(topics, topic)
					for k, id := range ids {
						cl := n.client(id, k)
						all.Go(func() {
							// The one that stays begins from a little earlier to much later, and each creates in both ways.
							time.Sleep([]time.Duration{2 * time.Millisecond, time.Duration(i/4*(i/4)) * 250 * time.Microsecond}[k])
							if i>>k&1 == 1 {
								_ = n.create(cl, topic, 2) // the write tells who has won
							}
							errs[i][k] = n.write(cl, topic, topic+id)
						})
					}
					time.Sleep(100 * time.Millisecond)
				}
				all.Wait()
				wins := map[string]int{}
				for i, topic := range topics {
					require.NotEqual(n, errs[i][0] == nil, errs[i][1] == nil, "%s: %v", topic, errs[i])
					for k, id := range ids {
						if errs[i][k] == nil {
							acknowledged, wins[id] = append(acknowledged, topic+id), wins[id]+1
						}
					}
				}
				require.Len(n, wins, 2, "each side wins some")
				n.Switch("dc1")
				n.reads(n.client("judge", 0, kgo.ConsumeTopics(topics...)), acknowledged...)
			})
		})
	}
}

func TestAReaderGivesATopicNoHome(t *testing.T) {
	inNursery(t, world.TwoSites, []string{"sinks", "middle"}, func(n nursery) {
		reader := n.client("mid-reader", 0, kgo.ConsumeTopics("refunds", "letters", "unused"))
		shop := n.client("shop", 1)
		time.Sleep(70 * time.Second) // the mirrors of both directions have looked at their topics
		require.NoError(n, n.write(shop, "refunds", "stays"))
		require.ErrorIs(n, n.write(n.client("middle", 0), "refunds", "stray"), kerr.PolicyViolation)
		require.NoError(n, n.write(n.client("middle", 1), "letters", "moved"))
		n.reads(reader, "stays", "moved")

		// The producer knows the source's id of the topic, and the reader the destination's.
		n.ExpectEventually("status --check", 0, "^Ready to fail over")
		n.Switch("dc1")
		require.NoError(n, n.write(shop, "refunds", "later"))
		require.NoError(n, n.write(shop, "unused", "at last"))
		n.reads(reader, "later", "at last")
		n.ExpectEventually("describe --topic unused", 0, "MIRRORING")
	})
}

func TestAReaderGivesATopicNoPartitions(t *testing.T) {
	inNursery(t, world.TwoSites, []string{"middle"}, func(n nursery) {
		n.name("middle", "narrow")
		require.Len(n, n.Destination.PartitionInfos("narrow"), 2)
		shop := n.client("shop", 1)
		require.NoError(n, n.create(shop, "narrow", 1))
		require.NoError(n, n.write(shop, "narrow", "x"))
		n.ExpectEventually("describe --topic narrow", 0, "MIRRORING")
		n.reads(n.client("middle", 0, kgo.ConsumeTopics("narrow")), "x")
	})
}

func TestEveryKindOfFirstWriteGivesATopicItsHome(t *testing.T) {
	inNursery(t, world.TwoSites, []string{"sinks", "middle"}, func(n nursery) {
		byName := kgo.MaxVersions(kversion.V3_6_0())
		var topics []string
		for topic, cl := range map[string]*kgo.Client{
			"unanswered":  n.client("middle", 1, kgo.DisableIdempotentWrite(), kgo.RequiredAcks(kgo.NoAck())),
			"by-name":     n.client("middle", 1, byName, kgo.RecordRetries(1)),
			"transaction": n.client("middle", 1, byName, kgo.TransactionalID("t")),
			"of-a-sink":   n.client("sink", 1),
		} {
			n.name("middle", topic)
			inTransaction := cl.BeginTransaction() == nil
			require.NoError(n, n.write(cl, topic, "first"), topic)
			if inTransaction {
				require.NoError(n, cl.EndTransaction(n.Context(), kgo.TryCommit))
			}
			n.reads(n.client("sink", 0, kgo.ConsumeTopics(topic)), "first")
			require.Error(n, n.write(n.client("shop", 0), topic, "second"), topic)
			topics = append(topics, topic)
		}
		for _, topic := range topics {
			n.ExpectEventually("describe --topic "+topic, 0, "MIRRORING")
		}
	})
}

func TestAClaimEndsIfNoTopicFollows(t *testing.T) {
	inNursery(t, world.Alone, []string{"middle"}, func(n nursery) {
		n.Source.ControlKey(kmsg.CreateTopics.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
			a := req.ResponseKind().(*kmsg.CreateTopicsResponse)
			a.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: "late", ErrorCode: kerr.UnknownServerError.Code}}
			return a, nil, !req.(*kmsg.CreateTopicsRequest).ValidateOnly
		})
		require.ErrorIs(n, n.create(n.client("shop", 0), "late", 1), kerr.UnknownServerError)
		require.ErrorIs(n, n.create(n.client("middle", 1), "late", 1), kerr.RequestTimedOut)
		time.Sleep(timing.TopicReservationTTL + 10*time.Second)
		require.NoError(n, n.create(n.client("middle", 1), "late", 1))
		require.ErrorIs(n, n.create(n.client("shop", 0), "late", 1), kerr.PolicyViolation)
	})
}

func TestOnlyAMovedWaveMakesACreationNeedTheOtherCluster(t *testing.T) {
	for name, moved := range map[string][]string{"together": nil, "apart": {"middle"}} {
		t.Run(name, func(t *testing.T) {
			inNursery(t, world.TwoSites, moved, func(n nursery) {
				n.Lose("new")
				time.Sleep(2 * timing.Lease)
				shop := n.client("shop", 1)
				require.Equal(n, moved == nil, n.create(shop, "asked", 1) == nil)
				require.Equal(n, moved == nil, n.write(shop, "unasked", "x") == nil)
				require.NoError(n, n.write(shop, "in", "x"))
				if moved != nil {
					n.Expect("switch --to old --lost", 0, "")
					require.NoError(n, n.create(shop, "asked", 1))
				}
			})
		})
	}
}
