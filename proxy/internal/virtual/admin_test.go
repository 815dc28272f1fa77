package virtual

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// M17: deleting a mirrored topic is refused, by name and by id; the others in the request go, and the results come in the request's order.
func TestM17DeleteTopics(t *testing.T) {
	b, h := chainBench(t)
	a := proxytest.NewAdminBroker(t, b.Broker)
	q := kmsg.NewPtrDeleteTopicsRequest()
	q.Version = 5
	q.TopicNames = []string{"x", "m", "y"}
	r := respond[*kmsg.DeleteTopicsResponse](b, q)
	require.Len(t, r.Topics, 3)
	for i, name := range q.TopicNames {
		require.Equal(t, name, *r.Topics[i].Topic)
		if name == "m" {
			require.Equal(t, kerr.PolicyViolation.Code, r.Topics[i].ErrorCode)
			require.Contains(t, *r.Topics[i].ErrorMessage, "dc1")
			require.Contains(t, *r.Topics[i].ErrorMessage, "MIRRORING")
		} else {
			require.Zero(t, r.Topics[i].ErrorCode)
		}
	}
	require.Equal(t, []string{"x", "y"}, a.Changed)

	id, other := b.SetTopicID("m", 1), b.SetTopicID("x", 2)
	q = kmsg.NewPtrDeleteTopicsRequest()
	q.Version = 6
	for _, id := range [][16]byte{id, other} {
		q.Topics = append(q.Topics, kmsg.DeleteTopicsRequestTopic{TopicID: id})
	}
	r = respond[*kmsg.DeleteTopicsResponse](b, q)
	require.Equal(t, kerr.PolicyViolation.Code, r.Topics[0].ErrorCode)
	require.Equal(t, id, r.Topics[0].TopicID)
	require.Equal(t, other, r.Topics[1].TopicID)
	require.Zero(t, r.Topics[1].ErrorCode)

	// Who may not delete it hears that, and nothing of mirrors.
	a.AuthorizedOps = mayRead
	r = respond[*kmsg.DeleteTopicsResponse](b, q)
	require.Equal(t, kerr.TopicAuthorizationFailed.Code, r.Topics[0].ErrorCode)
	require.Nil(t, r.Topics[0].ErrorMessage)
	require.Nil(t, r.Topics[0].Topic)

	stopped(t, b, h)
	require.True(t, b.run(q).forwarded)
	b.View.Parts[partkey.Of("m", 1)] = &ledger.Partition{Topic: "m", Partition: 1, Err: errStuck}
	require.False(t, b.run(q).forwarded, "a partition whose record can't be read")
}

// M17: partitions are not added while a topic is mirrored.
func TestM17CreatePartitions(t *testing.T) {
	b, h := chainBench(t)
	a := proxytest.NewAdminBroker(t, b.Broker)
	q := kmsg.NewPtrCreatePartitionsRequest()
	q.Version = 3
	for _, name := range []string{"x", "m"} {
		q.Topics = append(q.Topics, kmsg.CreatePartitionsRequestTopic{Topic: name, Count: 9})
	}
	r := respond[*kmsg.CreatePartitionsResponse](b, q)
	require.Equal(t, "x", r.Topics[0].Topic)
	require.Zero(t, r.Topics[0].ErrorCode)
	require.Equal(t, kerr.PolicyViolation.Code, r.Topics[1].ErrorCode)
	require.Equal(t, []string{"x"}, a.Changed)
	require.Equal(t, []string{"m"}, a.Validated)
	b.Broker.Deny["m"] = map[int16]int16{0: kerr.TopicAuthorizationFailed.Code}
	r = respond[*kmsg.CreatePartitionsResponse](b, q)
	require.Equal(t, kerr.TopicAuthorizationFailed.Code, r.Topics[1].ErrorCode)
	stopped(t, b, h)
	require.True(t, b.run(q).forwarded)
}

func incrementalReq(topic string, configs ...kmsg.IncrementalAlterConfigsRequestResourceConfig) *kmsg.IncrementalAlterConfigsRequest {
	q := kmsg.NewPtrIncrementalAlterConfigsRequest()
	q.Version = 1
	for _, name := range []string{topic, "x"} {
		r := kmsg.NewIncrementalAlterConfigsRequestResource()
		r.ResourceType = kmsg.ConfigResourceTypeTopic
		r.ResourceName = name
		r.Configs = configs
		q.Resources = append(q.Resources, r)
	}
	return q
}

// M17: configs that a mirror relies on can't be changed under it; harmless ones
// can.
func TestM17Configs(t *testing.T) {
	b, h := chainBench(t)
	a := proxytest.NewAdminBroker(t, b.Broker)
	a.Sizes["m"] = "1000"
	for _, c := range []struct {
		name, value string
		refused     bool
	}{
		{"cleanup.policy", "compact", true},
		{"message.timestamp.type", "LogAppendTime", true},
		{"compression.type", "zstd", true},
		{"min.compaction.lag.ms", "0", true},
		{"max.message.bytes", "999", true},
		{"max.message.bytes", "1000", false},
		{"max.message.bytes", "nonsense", false}, // the broker's to refuse
		{"retention.ms", "1", false},
		{"delete.retention.ms", "1", false},
	} {
		a.Changed, a.Validated = nil, nil
		q := incrementalReq("m", proxytest.SetConfig("retention.bytes", "7"), proxytest.SetConfig(c.name, c.value))
		res := b.run(q)
		require.Equal(t, !c.refused, res.forwarded, c.name)
		if !c.refused {
			continue
		}
		r := kmsg.NewPtrIncrementalAlterConfigsResponse()
		r.Version = 1
		require.NoError(t, r.ReadFrom(res.body))
		require.Equal(t, "m", r.Resources[0].ResourceName)
		require.Equal(t, kerr.PolicyViolation.Code, r.Resources[0].ErrorCode)
		require.Contains(t, *r.Resources[0].ErrorMessage, c.name)
		require.Zero(t, r.Resources[1].ErrorCode)
		require.Equal(t, []string{"x"}, a.Changed)
		require.Equal(t, []string{"m"}, a.Validated)
	}
	drop := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: "max.message.bytes", Op: kmsg.IncrementalAlterConfigOpDelete}
	require.False(t, b.run(incrementalReq("m", drop)).forwarded)

	whole := kmsg.NewPtrAlterConfigsRequest()
	whole.Version = 1
	for _, name := range []string{"x", "m"} {
		rc := kmsg.NewAlterConfigsRequestResource()
		rc.ResourceType, rc.ResourceName = kmsg.ConfigResourceTypeTopic, name
		rc.Configs = []kmsg.AlterConfigsRequestResourceConfig{{Name: "retention.ms", Value: kmsg.StringPtr("1")}}
		whole.Resources = append(whole.Resources, rc)
	}
	r := respond[*kmsg.AlterConfigsResponse](b, whole)
	require.Zero(t, r.Resources[0].ErrorCode)
	require.Equal(t, kerr.PolicyViolation.Code, r.Resources[1].ErrorCode)

	stopped(t, b, h)
	record := func() *ledger.PartitionState { return b.View.Parts[partkey.Of("m", 0)].Record }
	record().Plain = true
	require.True(t, b.run(whole).forwarded)
	require.True(t, b.run(incrementalReq("m", proxytest.SetConfig("cleanup.policy", "compact"))).forwarded)

	// With a hidden range before visible records compaction stays refused.
	h.Truncate(4)
	h.SourceEpoch = 9
	h.Append(2, 0)
	stopped(t, b, h)
	compact := incrementalReq("m", proxytest.SetConfig("cleanup.policy", "compact,delete"))
	require.True(t, b.run(compact).forwarded, "it has always been compacted")
	record().Plain = true
	require.False(t, b.run(compact).forwarded)
	record().Log.Start = 4
	require.True(t, b.run(compact).forwarded, "the records before the dead ones are deleted")
	require.True(t, b.run(incrementalReq("m", proxytest.SetConfig("compression.type", "zstd"))).forwarded)
}

// M13: where an open transaction began is shown in virtual offsets, -1 where the
// record is not shown.
func TestM13DescribeProducers(t *testing.T) {
	b, h := chainBench(t)
	h.WriteDirectly(4)
	ps := h.Part.End()
	stopped(t, b, h)
	r := kmsg.NewPtrDescribeProducersResponse()
	p := kmsg.NewDescribeProducersResponseTopicPartition()
	for _, at := range []int64{-1, ps + 3, ps - 2, 1} {
		a := kmsg.NewDescribeProducersResponseTopicPartitionActiveProducer()
		a.CurrentTxnStartOffset = at
		p.ActiveProducers = append(p.ActiveProducers, a)
	}
	r.Topics = []kmsg.DescribeProducersResponseTopic{{Topic: "m", Partitions: []kmsg.DescribeProducersResponseTopicPartition{p}}}
	body, err := b.h.RewriteResponse(protocol.KeyDescribeProducers, 0, r.AppendTo(nil))
	require.NoError(t, err)
	require.NoError(t, r.ReadFrom(body))
	var got []int64
	for _, a := range r.Topics[0].Partitions[0].ActiveProducers {
		got = append(got, a.CurrentTxnStartOffset)
	}
	require.Equal(t, []int64{-1, h.VEnd + 3, -1, -1}, got)
	require.Equal(t, epoch.Native, b.View.Parts[partkey.Of("m", 0)].Log.Open().Kind)
}
