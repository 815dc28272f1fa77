package proxytest

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// MirrorRequests returns requests for the mirrored topic "m", for every API for which the proxy has a handler. Each API gets a request in
// its lowest version, in a middle version and in its highest version.
func MirrorRequests(t testing.TB, hasHandler func(protocol.RequestHeader) bool, id [16]byte) (out []kmsg.Request) {
	for _, api := range protocol.APIs() {
		if !hasHandler(protocol.RequestHeader{Key: api.Key}) {
			continue
		}
		for _, v := range []int16{api.Min, (api.Min + api.Max) / 2, api.Max} {
			req := kmsg.RequestForKey(api.Key)
			req.SetVersion(v)
			switch q := req.(type) {
			case *kmsg.ProduceRequest:
				q.Acks = -1
				rt := kmsg.NewProduceRequestTopic()
				rt.Topic = "m"
				rt.TopicID = id
				rp := kmsg.NewProduceRequestTopicPartition()
				rp.Records = Idempotent(Dense(t, 0, 1, 5), 7)
				rt.Partitions = append(rt.Partitions, rp)
				q.Topics = append(q.Topics, rt)
			case *kmsg.FetchRequest:
				q.MaxBytes = 1 << 20
				q.SessionEpoch = -1
				rt := kmsg.NewFetchRequestTopic()
				rt.Topic = "m"
				rt.TopicID = id
				rp := kmsg.NewFetchRequestTopicPartition()
				rp.FetchOffset = 3
				rp.PartitionMaxBytes = 1 << 20
				rp.CurrentLeaderEpoch = -1
				rt.Partitions = append(rt.Partitions, rp)
				q.Topics = append(q.Topics, rt)
			case *kmsg.ListOffsetsRequest:
				rt := kmsg.NewListOffsetsRequestTopic()
				rt.Topic = "m"
				rp := kmsg.NewListOffsetsRequestTopicPartition()
				rp.Timestamp = 6
				rp.MaxNumOffsets = 1
				rt.Partitions = append(rt.Partitions, rp)
				q.Topics = append(q.Topics, rt)
			case *kmsg.DeleteRecordsRequest:
				rt := kmsg.NewDeleteRecordsRequestTopic()
				rt.Topic = "m"
				rp := kmsg.NewDeleteRecordsRequestTopicPartition()
				rp.Offset = 1
				rt.Partitions = append(rt.Partitions, rp)
				q.Topics = append(q.Topics, rt)
			case *kmsg.OffsetForLeaderEpochRequest:
				q.ReplicaID = -1
				rt := kmsg.NewOffsetForLeaderEpochRequestTopic()
				rt.Topic = "m"
				rp := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
				rp.LeaderEpoch = 5
				rp.CurrentLeaderEpoch = -1
				rt.Partitions = append(rt.Partitions, rp)
				q.Topics = append(q.Topics, rt)
			case *kmsg.DeleteTopicsRequest:
				name := "m"
				q.TopicNames = []string{name}
				q.Topics = []kmsg.DeleteTopicsRequestTopic{{Topic: &name}}
			case *kmsg.CreatePartitionsRequest:
				q.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: "m", Count: 3}}
			case *kmsg.AlterConfigsRequest:
				rc := kmsg.NewAlterConfigsRequestResource()
				rc.ResourceType = kmsg.ConfigResourceTypeTopic
				rc.ResourceName = "m"
				q.Resources = append(q.Resources, rc)
			case *kmsg.IncrementalAlterConfigsRequest:
				rc := kmsg.NewIncrementalAlterConfigsRequestResource()
				rc.ResourceType = kmsg.ConfigResourceTypeTopic
				rc.ResourceName = "m"
				rc.Configs = append(rc.Configs, SetConfig("max.message.bytes", "5"))
				q.Resources = append(q.Resources, rc)
			case *kmsg.ShareFetchRequest:
				q.GroupID = kmsg.StringPtr("g")
				q.MemberID = kmsg.StringPtr("me")
				rt := kmsg.NewShareFetchRequestTopic()
				rt.TopicID = id
				rt.Partitions = append(rt.Partitions, kmsg.NewShareFetchRequestTopicPartition())
				q.Topics = append(q.Topics, rt)
			case *kmsg.ShareAcknowledgeRequest:
				q.GroupID = kmsg.StringPtr("g")
				q.MemberID = kmsg.StringPtr("me")
				rt := kmsg.NewShareAcknowledgeRequestTopic()
				rt.TopicID = id
				rt.Partitions = append(rt.Partitions, kmsg.NewShareAcknowledgeRequestTopicPartition())
				q.Topics = append(q.Topics, rt)
			case *kmsg.DescribeShareGroupOffsetsRequest:
				q.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: "g"}}
			case *kmsg.AlterShareGroupOffsetsRequest:
				q.GroupID = "g"
				q.Topics = []kmsg.AlterShareGroupOffsetsRequestTopic{
					{Topic: "m", Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{Partition: 0}}},
				}
			default:
				t.Fatalf("no request for the handler of %s", api.Name)
			}
			out = append(out, req)
		}
	}
	return out
}

// SetConfig returns an entry of an IncrementalAlterConfigs request that sets one config.
func SetConfig(name, value string) kmsg.IncrementalAlterConfigsRequestResourceConfig {
	return kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Value: &value}
}

// ProduceReq returns a Produce request for partition 0 of the topics "m" and "other". A topic is included only if topics has records for
// it.
func ProduceReq(acks int16, topics map[string][]byte) *kmsg.ProduceRequest {
	q := kmsg.NewPtrProduceRequest()
	q.Version = 9
	q.Acks = acks
	q.TimeoutMillis = 1000
	for _, name := range []string{"m", "other"} {
		if records, ok := topics[name]; ok {
			p := kmsg.NewProduceRequestTopicPartition()
			p.Records = records
			q.Topics = append(q.Topics, kmsg.ProduceRequestTopic{Topic: name, Partitions: []kmsg.ProduceRequestTopicPartition{p}})
		}
	}
	return q
}

// FetchOne returns a Fetch request for partition 0 of one topic.
func FetchOne(version int16, topic string, id [16]byte, offset int64, maxBytes int32) *kmsg.FetchRequest {
	q := kmsg.NewPtrFetchRequest()
	q.Version = version
	q.MaxWaitMillis = 500
	q.MinBytes = 1
	q.MaxBytes = 1 << 20
	q.SessionEpoch = -1
	p := kmsg.NewFetchRequestTopicPartition()
	p.FetchOffset = offset
	p.PartitionMaxBytes = maxBytes
	q.Topics = []kmsg.FetchRequestTopic{{Topic: topic, TopicID: id, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	return q
}
