package world

import (
	"reflect"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// patchLeaderEpochs makes kfake respond to OffsetForLeaderEpoch as Kafka does. kfake itself reports an epoch as unknown until a later epoch
// has a batch, which makes consumers reset their offsets after any election.
func patchLeaderEpochs(fake *kfake.Cluster) {
	intercept(fake, func(r *kmsg.OffsetForLeaderEpochRequest) kmsg.Response {
		resp := r.ResponseKind().(*kmsg.OffsetForLeaderEpochResponse)
		for _, t := range r.Topics {
			topic := kmsg.OffsetForLeaderEpochResponseTopic{Topic: t.Topic}
			for _, requested := range t.Partitions {
				p := kmsg.OffsetForLeaderEpochResponseTopicPartition{Partition: requested.Partition, LeaderEpoch: -1, EndOffset: -1}
				switch info := fake.PartitionInfo(t.Topic, requested.Partition); {
				case info == nil:
					p.ErrorCode = kerr.UnknownTopicOrPartition.Code
				case requested.CurrentLeaderEpoch >= 0 && requested.CurrentLeaderEpoch < info.Epoch:
					p.ErrorCode = kerr.FencedLeaderEpoch.Code
				case requested.CurrentLeaderEpoch > info.Epoch:
					p.ErrorCode = kerr.UnknownLeaderEpoch.Code
				case info.Leader != fake.CurrentNode():
					p.ErrorCode = kerr.NotLeaderForPartition.Code
				case requested.LeaderEpoch >= 0 && requested.LeaderEpoch <= info.Epoch:
					p.LeaderEpoch, p.EndOffset = endOfEpoch(fake, t.Topic, info, requested.LeaderEpoch)
				}
				topic.Partitions = append(topic.Partitions, p)
			}
			resp.Topics = append(resp.Topics, topic)
		}
		return resp
	})
}

// endOfEpoch returns the log's highest leader epoch that is not above requested, and the offset at which the next epoch begins.
func endOfEpoch(fake *kfake.Cluster, topic string, info *kfake.PartitionInfo, requested int32) (epoch int32, end int64) {
	if requested == info.Epoch {
		return requested, info.HighWatermark
	}
	logs := field(field(reflect.ValueOf(fake), "data").Addr(), "tps")
	segments := field(logs.MapIndex(reflect.ValueOf(topic)).MapIndex(reflect.ValueOf(info.Partition)), "segments")
	epoch = requested
	for _, segment := range segments.Seq2() {
		for _, batch := range segment.FieldByName("index").Seq2() {
			of := int32(batch.FieldByName("epoch").Int())
			if of > requested {
				return epoch, max(batch.FieldByName("firstOffset").Int(), info.LogStartOffset)
			}
			epoch = of
		}
	}
	return epoch, info.HighWatermark
}
