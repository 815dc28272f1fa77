package proxy

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

func TestHoldLetsTransactionsEndButNotBeginW18(t *testing.T) {
	for name, versions := range map[string]*kversion.Versions{"KIP-890": kversion.Stable(), "before": kversion.V3_7_0()} {
		t.Run(name, func(t *testing.T) {
			proxytest.LeakCheck(t)
			src := fakeCluster(t, "old", 2, kfake.SeedTopics(1, "a", "b"))
			k := twoKafkas{frontRig: frontBetween(t, src.ListenAddrs(), fakeCluster(t, "new", 1).ListenAddrs(), nil)}
			producer := func(opts ...kgo.Opt) *kgo.Client {
				return k.kgo(k.p.Addr().String(), append(opts, kgo.MaxVersions(versions), kgo.DefaultProduceTopic("a"))...)
			}
			open, next := producer(kgo.TransactionalID("open")), producer(kgo.TransactionalID("next"))
			require.NoError(t, open.BeginTransaction())
			require.NoError(t, k.send(open, "first half"))
			k.HoldTransactions(t.Context())

			require.NoError(t, next.BeginTransaction(), "a producer gets its id")
			sent := make(chan error, 1)
			next.Produce(t.Context(), kgo.StringRecord("next"), func(_ *kgo.Record, err error) { sent <- err })
			eventually(t, "the next transaction waits", func() bool {
				held, _ := k.p.onLoops(func(l *loop) (n int) {
					k.sessionsOn(l, func(s *session) {
						if s.frontState.waiting {
							n++
						}
					})
					return n
				})
				return held == 1
			})
			require.NoError(t, k.send(producer(), "no transaction"))
			require.NoError(t, open.ProduceSync(t.Context(), &kgo.Record{Topic: "b"}).FirstErr())
			require.NoError(t, open.EndTransaction(t.Context(), kgo.TryCommit))
			listed, err := kadm.NewClient(k.kgo(src.ListenAddrs()[0])).ListTransactions(t.Context(), nil, []string{"Ongoing"})
			require.NoError(t, err)
			require.Empty(t, listed)
			require.Empty(t, sent)

			k.Open(epoch.SideSource, 0)
			require.NoError(t, <-sent)
		})
	}
}

func TestWorkerKeepsItsCoordinatorWhileItLogsInAgainW19(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, member := openFront(t)
		other := r.client("source")
		for _, c := range []*rawClient{member, other} {
			c.send(request(protocol.KeySaslAuthenticate, 1, 2, nil, nil))
			c.hears(2, "source")
		}
		other.send(request(protocol.KeyOffsetFetch, 1, 3, nil, nil))
		other.hears(3, "source")
		r.switchTo(epoch.SideDestination, 0)
		require.Empty(t, other.ended())
		require.Equal(t, 1, closedFor(r.p, ReasonSwitched))
		require.Empty(t, member.ended())
	})
}

func TestNewConnectionFindsItsCoordinatorBehindTheFenceW19(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, _ := openFront(t)
		r.fence()
		c := r.client("source")
		c.send(produceFrame(2, 1))
		r.fence()
		r.Open(epoch.SideDestination, 0)
		require.Empty(t, c.ended())
		require.Nil(t, r.src.body(2))
	})
}

// A checkpoint needs the transaction of a subtask whose first record comes after the hold, and not that of the next one.
func TestHoldLetsACheckpointCompleteW18(t *testing.T) {
	proxytest.LeakCheck(t)
	src := fakeCluster(t, "old", 1, kfake.SeedTopics(1, "a"))
	k := twoKafkas{frontRig: frontBetween(t, src.ListenAddrs(), fakeCluster(t, "new", 1).ListenAddrs(), nil)}
	begin := func(id string) *kgo.Client {
		cl := k.kgo(k.p.Addr().String(), kgo.TransactionalID(id), kgo.DefaultProduceTopic("a"))
		require.NoError(t, cl.BeginTransaction())
		return cl
	}
	require.NoError(t, k.send(begin("job-0-7"), "busy"))
	k.HoldTransactions(t.Context())
	sent := make(chan error, 1)
	begin("job-0-8").Produce(t.Context(), kgo.StringRecord("next"), func(_ *kgo.Record, err error) { sent <- err })
	require.NoError(t, k.send(begin("job-1-7"), "quiet"))
	require.Empty(t, sent)
	k.Open(epoch.SideSource, 0)
	require.NoError(t, <-sent)
}

func TestHeldRequestsMakeWayForAHeartbeatW19(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		r.fence()
		commit := &kmsg.OffsetCommitRequest{
			Version: 7,
			Group:   "g",
			Topics:  []kmsg.OffsetCommitRequestTopic{{Topic: "a", Partitions: make([]kmsg.OffsetCommitRequestTopicPartition, 1)}},
		}
		end := &kmsg.EndTxnRequest{Version: 2, TransactionalID: "t"}
		var formatter kmsg.RequestFormatter
		c.send(slices.Concat(formatter.AppendRequest(nil, commit, 2),
			formatter.AppendRequest(nil, end, 3), request(protocol.KeyHeartbeat, 1, 4, nil, nil)))
		committed, ended := kmsg.OffsetCommitResponse{Version: 7}, kmsg.EndTxnResponse{Version: 2}
		for i, answer := range []kmsg.Response{&committed, &ended} {
			corr, body := c.answer()
			require.EqualValues(t, 2+i, corr)
			require.NoError(t, answer.ReadFrom(body))
			require.Nil(t, r.src.body(corr))
		}
		require.Equal(t, kerr.CoordinatorLoadInProgress.Code, committed.Topics[0].Partitions[0].ErrorCode)
		require.Equal(t, kerr.CoordinatorLoadInProgress.Code, ended.ErrorCode)
		c.hears(4, "source")
	})
}

func TestWorkersThatAreAllLateStillGatherW19(t *testing.T) {
	for first, left := range map[time.Duration]time.Duration{
		time.Second: 6 * time.Second, 8 * time.Second: workersSpread, workersMaxWait - time.Second: time.Second,
	} {
		var r route
		require.Equal(t, left, r.workersWaitLeft(first), first)
		require.Zero(t, r.workersWaitLeft(first+left), "a later worker does not move the end")
	}
}

func TestWorkersGatherBeforeTheirAssignmentCountsW19(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, _ := openFront(t)
		r.switchTo(epoch.SideDestination, 0)
		sync := func(kind string, corr int32) *rawClient {
			c := r.client("destination")
			c.send(new(kmsg.RequestFormatter).AppendRequest(nil, &kmsg.SyncGroupRequest{
				Version:      5,
				Group:        "g",
				MemberID:     "m",
				ProtocolType: &kind,
			}, corr))
			return c
		}
		worker := sync("connect", 2)
		sync("consumer", 3).hears(3, "destination")
		require.Nil(t, r.dst.body(2))
		worker.hears(2, "destination")
	})
}
