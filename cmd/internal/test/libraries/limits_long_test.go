//go:build long

//test:part clients

package libraries_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// largestAnswer is a hook of franz-go.
type largestAnswer struct {
	sync.Mutex
	bytes int
}

func (l *largestAnswer) OnBrokerRead(_ kgo.BrokerMetadata, _ int16, n int, _, _ time.Duration, _ error) {
	l.Lock()
	defer l.Unlock()
	l.bytes = max(l.bytes, n)
}

// A backlog of small batches with LogAppendTime is stored in a few large ones, of which a consumer must get pieces.
func TestMergedBatchesKeepAConsumersLimit(t *testing.T) {
	const topic, records, limit, frame = "changes", 8000, 64 << 10, 1 << 10
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
	defer cancel()
	primary := testkafka.Start(t, testkafka.Options{Name: "primary", Props: patient()})
	standby := testkafka.Start(t, testkafka.Options{Name: "standby", Props: patient()})
	client := func(address string, opts ...kgo.Opt) *kgo.Client {
		cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(address))...)
		require.NoError(t, err)
		t.Cleanup(cl.Close)
		return cl
	}
	adm, _ := adminOf(t, primary.Addr(1))
	_, err := adm.CreateTopic(ctx, 1, 1, map[string]*string{"message.timestamp.type": new("LogAppendTime")}, topic)
	require.NoError(t, err)
	var backlog []*kgo.Record
	for range records {
		backlog = append(backlog, &kgo.Record{Topic: topic, Value: []byte(strings.Repeat("x", 600))})
	}
	writer := client(primary.Addr(1), kgo.ProducerBatchMaxBytes(1024), kgo.ProducerBatchCompression(kgo.NoCompression()))
	require.NoError(t, writer.ProduceSync(ctx, backlog...).FirstErr())
	l := e2e.Start(t, &binary, e2e.Setup{Source: primary, Destination: standby, Include: []string{topic}})
	l.Switch(ctx, "--to", "standby")
	stored, err := oracle.Batches(ctx, standby.Bootstrap(), topic, 0)
	require.NoError(t, err)
	require.Less(t, len(stored), records-1000, "the backlog must have been merged")

	earliest := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "sharers",
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: new("earliest")}},
	}}}
	altered, err := earliest.RequestWith(ctx, client(standby.Addr(1)))
	require.NoError(t, err)
	require.Zero(t, altered.Resources[0].ErrorCode)

	for name, opts := range map[string][]kgo.Opt{"consumer": nil, "share group": {kgo.ShareGroup("sharers")}} {
		var largest largestAnswer
		began := time.Now()
		cl := client(l.Bootstrap(), append(opts, kgo.ConsumeTopics(topic), kgo.FetchMaxBytes(limit), kgo.WithHooks(&largest))...)
		for next := int64(0); next < records; {
			fetches := cl.PollFetches(ctx)
			require.NoError(t, fetches.Err(), "%s at %d", name, next)
			fetches.EachRecord(func(r *kgo.Record) {
				require.Equal(t, next, r.Offset, name)
				require.EqualValues(t, 1, r.Attrs.TimestampType(), "%s: LogAppendTime", name)
				require.LessOrEqual(t, int(r.DeliveryCount()), 1, name)
				next++
			})
		}
		cl.Close()
		t.Logf("%s: %v, and at most %d bytes in an answer", name, time.Since(began), largest.bytes)
		require.LessOrEqual(t, largest.bytes, limit+frame, name)
	}
}
