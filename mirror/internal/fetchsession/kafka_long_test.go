//go:build long

//test:part rest

package fetchsession

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const cacheSlots = 8

func TestWithKafka(t *testing.T) {
	for _, version := range []string{testkafka.DefaultVersion, "2.1.1"} {
		t.Run(version, func(t *testing.T) {
			c := testkafka.Start(t, testkafka.Options{
				Version: version,
				Props:   map[string]string{"max.incremental.fetch.session.cache.slots": strconv.Itoa(cacheSlots)},
			})
			withBroker(t, c.Addr(1))
		})
	}
}

func withBroker(t *testing.T, addr string) {
	ctx := t.Context()
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite(),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MetadataMinAge(100*time.Millisecond), kgo.UnknownTopicRetries(-1))
	require.NoError(t, err)
	defer cl.Close()
	topic, err := kadm.NewClient(cl).CreateTopic(ctx, 3, 1, nil, "t")
	require.NoError(t, err)
	write := func(p int32) {
		require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: "t", Partition: p}).FirstErr())
	}
	var all []Partition
	for p := range int32(3) {
		write(p)
		all = append(all, Partition{Topic: "t", TopicID: topic.ID, Partition: p, Offset: 1, MaxBytes: 1 << 20})
	}
	conn, err := (&kconn.Dialer{}).Init().Dial(ctx, addr)
	require.NoError(t, err)
	defer conn.Close()
	v, err := conn.Version(int16(kmsg.Fetch), sessionsFrom, protocol.MaxVersion(protocol.KeyFetch))
	require.NoError(t, err)

	type ends map[int]int64 // of the partitions in a response; nil if the session is lost
	fetch := func(s *Session, want []Partition) ends {
		req := kmsg.NewPtrFetchRequest()
		req.Version = v
		req.ReplicaID = -1
		req.IsolationLevel = 1
		s.BuildRequest(req, want, time.Time{})
		r, err := conn.Request(ctx, req)
		require.NoError(t, err)
		resp, got := r.(*kmsg.FetchResponse), ends{}
		if s.Lost(resp) {
			return nil
		}
		require.Zero(t, resp.ErrorCode)
		require.NoError(t, s.Read(resp, func(i int, a *PartitionResponse) { got[i] = a.HighWatermark }))
		return got
	}
	var s Session
	require.Equal(t, ends{0: 1, 1: 1, 2: 1}, fetch(&s, all))
	require.Equal(t, ends{}, fetch(&s, all))
	write(1)
	require.Equal(t, ends{1: 2}, fetch(&s, all))
	require.Equal(t, ends{1: 2}, fetch(&s, all), "records that were not taken come again")
	all[1].Offset++
	require.Equal(t, ends{}, fetch(&s, all[:2]))
	require.Equal(t, ends{2: 1}, fetch(&s, all), "a partition that returns is answered")
	a, ok := s.Unchanged(1)
	require.True(t, ok)
	require.EqualValues(t, 2, a.LastStableOffset)

	whole := ends{0: 1, 1: 2, 2: 1}
	fetch(&Session{id: s.id}, all) // removes it from the cache, as an eviction does
	require.Nil(t, fetch(&s, all))
	require.Equal(t, whole, fetch(&s, all))
	require.Equal(t, ends{}, fetch(&s, all))

	for range 2 * cacheSlots {
		fetch(&Session{}, all)
	}
	var late Session
	for range 2 {
		require.Equal(t, whole, fetch(&late, all), "the cache is full")
	}
}
