package logread

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Leader returns a partition's leader, by metadata that is at most a second old. The target has its leader epoch, so a
// broker that no longer leads refuses it.
func Leader(ctx context.Context, cl *kgo.Client, topic string, partition int32) (kmsg.Requestor, Target, error) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	resp, err := cl.RequestCachedMetadata(ctx, req, time.Second)
	if err != nil {
		return nil, Target{}, err
	}
	err = kerr.UnknownTopicOrPartition
	for _, t := range resp.Topics {
		if t.ErrorCode != 0 {
			err = kerr.ErrorForCode(t.ErrorCode)
		}
		for _, p := range t.Partitions {
			switch {
			case p.Partition != partition:
			case p.Leader < 0:
				err = kerr.LeaderNotAvailable
			default:
				return cl.Broker(int(p.Leader)), Target{Topic: topic, TopicID: t.TopicID, Partition: partition, Epoch: p.LeaderEpoch}, nil
			}
		}
	}
	return nil, Target{}, fmt.Errorf("find the leader of %s-%d: %w", topic, partition, err)
}
