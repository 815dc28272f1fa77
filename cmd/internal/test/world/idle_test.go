package world

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// counted is a cluster that counts how often requests name a partition of the topic "idle", or make a response name it.
type counted struct {
	*kfake.Cluster
	cl *kgo.Client

	mu    sync.Mutex
	named map[string]int // by API
}

func newCounted(w *World, id string, partitions int) *counted {
	c := &counted{Cluster: fakekafka.Start(w, kfake.ClusterID(id), kfake.NumBrokers(1)), named: map[string]int{}}
	c.cl = fakekafka.Client(w, c.Cluster, kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMaxAge(time.Hour), kgo.ProducerLinger(0))
	c.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		n := 0
		switch r := req.(type) {
		case *kmsg.MetadataRequest:
			if r.Topics == nil {
				n = partitions
			}
			for _, t := range r.Topics {
				if t.Topic != nil && *t.Topic == "idle" {
					n = partitions
				}
			}
		case *kmsg.ListOffsetsRequest:
			for _, t := range r.Topics {
				if t.Topic == "idle" {
					n += len(t.Partitions)
				}
			}
		case *kmsg.FetchRequest:
			for _, t := range r.Topics {
				if len(t.Partitions) > 50 { // a Fetch names topics by id, and no other one has as many
					n += len(t.Partitions)
				}
			}
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.named[kmsg.NameForKey(req.Key())] += n
		return nil, nil, false
	})
	return c
}

// take returns the counts since the last call.
func (c *counted) take() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	named := c.named
	c.named = map[string]int{}
	return named
}

func (c *counted) end(w *World, partition int32) int64 {
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = -1
	req.Topics = []kmsg.ListOffsetsRequestTopic{
		{Topic: "idle", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Partition: partition, CurrentLeaderEpoch: -1, Timestamp: -1}}},
	}
	resp, err := req.RequestWith(w.Context(), c.cl.SeedBrokers()[0])
	require.NoError(w, err)
	return resp.Topics[0].Partitions[0].Offset
}

// An idle mirror has no goroutine for a partition, and names each to the brokers only in its looks of once a minute. Beyond
// that, the source lists its topics every 4 s at this size, because no bound on the loss can be younger than that list.
func TestQuietPartitionsCostLittle(t *testing.T) {
	const partitions = 2000
	Run(t, Options{}, func(w *World) {
		src, dst := newCounted(w, "S", partitions), newCounted(w, "D", partitions)
		_, err := kadm.NewClient(src.cl).CreateTopic(w.Context(), partitions, 1, nil, "idle")
		require.NoError(w, err)
		write := func(partition int32) {
			require.NoError(w, src.cl.ProduceSync(w.Context(), &kgo.Record{
				Topic:     "idle",
				Partition: partition,
				Value:     []byte("x"),
			}).FirstErr())
		}
		write(7)
		file := filepath.Join(w.TempDir(), "lockstep.yaml")
		require.NoError(w, os.WriteFile(file, []byte(File{
			ID: "one", Admin: "127.0.0.1:9644", At: 1, Bootstrap: [2][]string{src.ListenAddrs(), dst.ListenAddrs()},
			Plain: ListenerAt("127.0.0.1", 9092, 1), Mirrors: []Mirror{{Name: "m", Keys: "topics: {include: [idle]}"}},
		}.String()), 0o600))
		before := runtime.NumGoroutine()
		_, err = w.Serve("", file, file+".log")
		require.NoError(w, err)
		time.Sleep(20 * time.Second)
		require.EqualValues(w, 1, dst.end(w, 7))

		src.take()
		dst.take()
		time.Sleep(time.Minute)
		for name, c := range map[string]*counted{"source": src, "destination": dst} {
			named := c.take()
			lists := map[string]int{"source": 15}[name]
			require.LessOrEqual(w, named["Metadata"], (10+lists)*partitions, name) // a poll every 3 s would make 20 more
			require.LessOrEqual(w, named["ListOffsets"], 2*partitions, name)
			require.LessOrEqual(w, named["Fetch"], 2*partitions, name)
		}
		require.Less(w, runtime.NumGoroutine()-before, partitions/3)

		write(7)
		time.Sleep(5 * time.Millisecond)
		require.EqualValues(w, 2, dst.end(w, 7), "a record needs one answer of the source and one write")
	})
}
