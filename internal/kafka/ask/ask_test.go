package ask

import (
	"context"
	"io"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// rig has the topics a and b. Partition n of each is led by broker n, and a-0 has records of the times 1000 and 2000.
type rig struct {
	*kfake.Cluster
	cl    *kgo.Client
	asked atomic.Int32 // Metadata requests that name a topic
}

func newRig(t *bubble.T) *rig {
	r := &rig{Cluster: fakekafka.Start(t, kfake.NumBrokers(2), kfake.ClusterID("one"), kfake.SeedTopics(2, "a", "b"))}
	for n := range int32(2) {
		require.NoError(t, r.MoveTopicPartition("a", n, n))
		require.NoError(t, r.MoveTopicPartition("b", n, n))
	}
	w := fakekafka.Client(t, r.Cluster, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for _, ms := range []int64{1000, 2000} {
		require.NoError(t, w.ProduceSync(t.Context(), &kgo.Record{Topic: "a", Timestamp: time.UnixMilli(ms)}).FirstErr())
	}
	w.Close()
	r.cl = fakekafka.Client(t, r.Cluster)
	r.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
		if len(req.(*kmsg.MetadataRequest).Topics) > 0 {
			r.asked.Add(1)
		}
		return nil, nil, false
	})
	return r
}

// refuse has broker 1 respond to so many ListOffsets requests with an error.
func (r *rig) refuse(times int, with *kerr.Error) {
	r.ControlKey(int16(kmsg.ListOffsets), func(req kmsg.Request) (kmsg.Response, error, bool) {
		r.KeepControl()
		if r.CurrentNode() != 1 || times == 0 {
			return nil, nil, false
		}
		times--
		resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
		for _, t := range req.(*kmsg.ListOffsetsRequest).Topics {
			resp.Topics = append(resp.Topics, kmsg.ListOffsetsResponseTopic{
				Topic: t.Topic, Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Partition: 1, ErrorCode: with.Code}},
			})
		}
		return resp, nil, true
	})
}

func TestAResponseIsFresh(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		_, err := Topic(t.Context(), r.cl, "a")
		require.NoError(t, err)
		require.NoError(t, r.DeleteTopic("a"))
		_, err = Topic(t.Context(), r.cl, "a")
		assert.True(t, Absent(err), err)
		p, err := All(t.Context(), r.cl)
		require.NoError(t, err)
		assert.Equal(t, []string{"b"}, p.Topics.Names())
		assert.True(t, Absent(p.Topic("a").Err))

		p, err = Topics(t.Context(), r.cl)
		require.NoError(t, err)
		assert.Equal(t, "one", p.Cluster)
		assert.Empty(t, p.Topics, "no name means no topic")
		assert.False(t, Absent(p.Topic("a").Err), "nobody has asked")
	})
}

func TestAnErrorIsNeitherZeroNorAbsent(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.refuse(1, kerr.KafkaStorageError)
		ends, err := Offsets(t.Context(), r.cl, logread.HighWatermark, "a", "gone")
		require.ErrorIs(t, err, kerr.KafkaStorageError)
		assert.Equal(t, map[partkey.Key]int64{partkey.Of("a", 0): 2}, maps.Collect(ends.Known()))
		for _, k := range []partkey.Key{partkey.Of("a", 1), partkey.Of("gone", 0), partkey.Of("b", 0)} {
			a := ends.Of(k.Topic, k.Partition)
			assert.EqualValues(t, -1, a.Offset, k)
			require.Error(t, a.Err, k)
			assert.Equal(t, k.Topic == "gone", Absent(a.Err), k)
		}

		ends, err = Offsets(t.Context(), r.cl, logread.HighWatermark, "a", "gone")
		assert.ErrorContains(t, err, "topic gone")
		assert.NoError(t, ends.ErrExceptRetriable())

		r.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) { return req.ResponseKind(), nil, true })
		_, err = Topic(t.Context(), r.cl, "a")
		require.Error(t, err)
		assert.False(t, Absent(err), "an answer that leaves a topic out proves nothing")
	})
}

func TestOffsetsFollowLeaders(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.refuse(3, kerr.NotLeaderForPartition)
		starts, ends, err := Bounds(t.Context(), r.cl, logread.Stable, "a")
		require.NoError(t, err)
		assert.EqualValues(t, 0, starts.Of("a", 1).Offset)
		assert.EqualValues(t, 2, ends.Of("a", 0).Offset)

		for millis, want := range map[int64]int64{0: 0, 1500: 1, 2001: 2} {
			after, err := Offsets(t.Context(), r.cl, logread.After(millis), "a")
			require.NoError(t, err)
			assert.Equal(t, want, after.Of("a", 0).Offset, millis)
		}

		r.refuse(-1, kerr.NotLeaderForPartition)
		_, err = Offsets(t.Context(), r.cl, logread.Start, "a")
		assert.ErrorIs(t, err, kerr.NotLeaderForPartition, "it gives up when the client would")
	})
}

func TestAClusterThatIsAwayNamesTheCause(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		_, err := All(t.Context(), r.cl)
		require.NoError(t, err)
		r.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err = All(ctx, r.cl)
		require.ErrorContains(t, err, "refused")
		assert.ErrorContains(t, Retry(ctx, func() error { _, err := All(ctx, r.cl); return err }), "refused")
		assert.Error(t, ctx.Err(), "Persist goes on to the end")
	})
}

func TestSharedResponsesAreAsFreshAsAsked(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		s := NewMetadataCache(r.cl)
		exists := func(since time.Time, name string) bool {
			p, err := s.Topics(t.Context(), since, name)
			assert.NoError(t, err)
			return p.Topic(name).Err == nil
		}
		require.True(t, exists(time.Time{}, "a"))
		require.NoError(t, r.DeleteTopic("a"))
		assert.True(t, exists(time.Time{}, "a"))
		assert.EqualValues(t, 1, r.asked.Load())

		// One request is in flight when twenty callers come. It is too old for them, and they share the next.
		var all sync.WaitGroup
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		all.Go(func() { _, _ = s.Topics(ctx, time.Now(), "b") })
		synctest.Wait()
		for i := range 20 {
			all.Go(func() { assert.Equal(t, i%2 == 1, exists(time.Now(), []string{"a", "b"}[i%2])) })
		}
		all.Wait()
		assert.EqualValues(t, 3, r.asked.Load())

		// A caller that gives up doesn't take the others with it.
		require.NoError(t, s.requesting.Acquire(t.Context()))
		all.Go(func() { _, _ = s.Topics(ctx, time.Now(), "b") })
		synctest.Wait()
		all.Go(func() { assert.True(t, exists(time.Now(), "b")) })
		synctest.Wait()
		s.requesting.Release()
		synctest.Wait()
		cancel()
		all.Wait()
	})
}

func TestSharedLeadersLastWhileTheyRespond(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		s := NewMetadataCache(r.cl)
		end := func(topic string, n int32) logread.Offset {
			return s.Offsets(t.Context(), logread.HighWatermark, []partkey.Key{partkey.Of(topic, n)}).Of(topic, n)
		}
		assert.EqualValues(t, 2, end("a", 0).Offset)
		assert.EqualValues(t, 2, end("a", 0).Offset)
		assert.EqualValues(t, 1, r.asked.Load())
		require.NoError(t, r.MoveTopicPartition("a", 0, 1))
		require.ErrorIs(t, end("a", 0).Err, kerr.NotLeaderForPartition)
		assert.EqualValues(t, 2, end("a", 0).Offset)

		r.refuse(1, kerr.UnknownTopicOrPartition)
		refused := end("a", 1).Err
		require.ErrorIs(t, refused, kerr.UnknownTopicOrPartition)
		assert.False(t, Absent(refused), "a leader that lacks its replica doesn't prove that")
		require.NoError(t, end("a", 1).Err)

		require.NoError(t, r.DeleteTopic("a"))
		require.NoError(t, r.CreateTopic("a", 3, nil))
		assert.NoError(t, end("a", 2).Err, "what is remembered doesn't prove a partition absent")
		assert.True(t, Absent(end("a", 3).Err))
	})
}

func TestConnectReplacesTheConnectionsThatBrokeWhileIdle(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := fakekafka.Start(t, kfake.NumBrokers(5))
		dial := fakekafka.Client(t, c).OptValue(kgo.Dialer).(func(context.Context, string, string) (net.Conn, error))
		var restarts atomic.Int32
		cl := fakekafka.Client(t, c, kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			return &untilRestart{conn, &restarts, restarts.Load()}, err
		}))
		list := func() error {
			_, err := kmsg.NewPtrListGroupsRequest().RequestWith(t.Context(), cl)
			return err
		}
		require.NoError(t, list())

		restarts.Add(1)
		time.Sleep(10 * time.Second)
		began := time.Now()
		Connect(t.Context(), cl)
		require.NoError(t, list())
		require.Less(t, time.Since(began), 100*time.Millisecond, "kgo has paused")
	})
}

// untilRestart is a connection that takes a request after its broker's restart, as a socket does, and then ends.
type untilRestart struct {
	net.Conn
	restarts *atomic.Int32
	dialled  int32
}

func (c *untilRestart) Read(b []byte) (int, error) {
	if c.restarts.Load() != c.dialled {
		return 0, io.EOF
	}
	return c.Conn.Read(b)
}

func TestATopicMayBeNamedTwice(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		ends, err := Offsets(t.Context(), newRig(t).cl, logread.HighWatermark, "a", "b", "a")
		require.NoError(t, err)
		require.EqualValues(t, 2, ends.Of("a", 0).Offset)
	})
}

func TestARetryAtTheLeaderAsksForNewMetadata(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		_, _, err := Leader(t.Context(), r.cl, "a", 0)
		require.NoError(t, err)
		require.NoError(t, r.MoveTopicPartition("a", 0, 1))
		began := time.Now()
		require.NoError(t, AtLeader(t.Context(), r.cl, "a", 0, func(ctx context.Context, leader kmsg.Requestor, at logread.Target) error {
			_, err := logread.OffsetOf(ctx, leader, logread.HighWatermark, at)
			return err
		}))
		require.Less(t, time.Since(began), leaderMaxAge/2)
	})
}
