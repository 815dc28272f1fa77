package fill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
)

// TryPolicy checks whether a compacted topic can be filled. A fill must delete its empty records again, which needs "delete" in
// cleanup.policy. TryPolicy has the brokers validate that change, with retention switched off, and changes nothing. If
// [brokerprobe.Refused] returns true for the error, the topic can't be filled.
func TryPolicy(ctx context.Context, cl *kgo.Client, topic string) error {
	all, err := ask.TopicConfigs(ctx, cl, topic)
	switch {
	case err != nil:
		return fmt.Errorf("describe configs of topic %s: %w", topic, err)
	case !all[topic].Compacts(): // the validation must start from cleanup.policy=compact to be meaningful
		return fmt.Errorf("topic %s is not compacted yet", topic)
	case all[topic].Deletes():
		return nil
	}
	responses, err := kadm.NewClient(cl).ValidateAlterTopicConfigs(ctx, []kadm.AlterConfig{
		{
			Name:  "cleanup.policy",
			Value: new("delete,compact"),
		}, {Name: "retention.ms", Value: new("-1")}, {Name: "retention.bytes", Value: new("-1")},
	}, topic)
	for _, a := range responses {
		err = cmp.Or(err, brokerprobe.WithBrokerMessage(a.Err, a.ErrMessage))
	}
	if err != nil {
		return fmt.Errorf("add delete to cleanup.policy, which needs AlterConfigs on the topic: %w", err)
	}
	return nil
}

// Undeletable returns the topics on which Lockstep's user lacks the Delete right. The topics needn't exist. Undeletable sends DeleteRecords
// for a partition number that no topic has. That deletes nothing, and the broker checks the right before the partition.
func Undeletable(ctx context.Context, broker kmsg.Requestor, topics []string) (denied []string, _ error) {
	req := kmsg.NewPtrDeleteRecordsRequest()
	for _, topic := range topics {
		req.Topics = append(req.Topics, kmsg.DeleteRecordsRequestTopic{
			Topic:      topic,
			Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: math.MaxInt32}},
		})
	}
	resp, err := req.RequestWith(ctx, broker)
	if err != nil {
		return nil, err
	}
	for _, t := range resp.Topics {
		if len(t.Partitions) > 0 && t.Partitions[0].ErrorCode == kerr.TopicAuthorizationFailed.Code {
			denied = append(denied, t.Topic)
		}
	}
	return denied, nil
}

// Measure measures the fill speed, by filling the first partitions of a new topic concurrently for the given number of periods. The first
// period is not measured, because the broker's JVM is still compiling its code then.
func Measure(ctx context.Context, cl *kgo.Client, topic string, partitions int, period time.Duration, periods int) (Speed, error) {
	rates := make([]float64, partitions)
	g, ctx := errgroup.WithContext(ctx)
	for i := range rates {
		g.Go(func() error {
			p := Partition{Client: cl, Topic: topic, Partition: int32(i)}
			from, err := p.Advance(ctx, math.MaxInt64, period)
			for kerr.IsRetriable(err) && backoff.Sleep(ctx, 100*time.Millisecond) { // the brokers may not have the new topic yet
				from, err = p.Advance(ctx, math.MaxInt64, period)
			}
			began := time.Now()
			end := from
			for n := 1; n < periods && err == nil; n++ {
				end, err = p.Advance(ctx, math.MaxInt64, period)
			}
			rates[i] = float64(end-from) / time.Since(began).Seconds()
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return Speed{}, err
	}
	speed := Speed{Streams: partitions}
	for _, r := range rates {
		speed.Rate += r
	}
	if speed.Rate > 0 {
		return speed, nil
	}
	return Speed{}, errors.New("the brokers answer too slowly for any filler to be written")
}
