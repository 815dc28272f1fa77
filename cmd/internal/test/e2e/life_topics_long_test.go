//go:build long

package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

func (s *standbyLife) createTopic(topic string, partitions int32) lifeStep {
	return func() lifeEvent {
		event := s.change(lifeEvent{kind: "topic created", detail: topic}, func(adm *kadm.Client, _ bool) error {
			_, err := adm.CreateTopic(s.ctx, partitions, -1, nil, topic)
			return err
		})
		event.copied = s.writeToEach(topic, partitions)
		return event
	}
}

func (s *standbyLife) growTopic(topic string, partitions int32) lifeStep {
	return func() lifeEvent {
		event := s.change(lifeEvent{kind: "topic grown", detail: topic}, func(adm *kadm.Client, _ bool) error {
			grown, err := adm.UpdatePartitions(s.ctx, int(partitions), topic)
			return cmp.Or(err, grown.Error())
		})
		event.copied = s.writeToEach(topic, partitions)
		return event
	}
}

// writeToEach writes a record that no earlier topic of that name had to each partition. It returns the fact that the partitions end so.
func (s *standbyLife) writeToEach(topic string, partitions int32) lifeFact {
	value := fmt.Sprint("event ", len(s.played))
	cl := s.atFront(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer cl.Close()
	var records []*kgo.Record
	for p := range partitions {
		records = append(records, &kgo.Record{Topic: topic, Partition: p, Value: []byte(value)})
	}
	// The brokers learn of new partitions one after the other.
	require.NoError(s, await.Poll{Every: 50 * time.Millisecond, Limit: time.Minute}.For(s.ctx, func(ctx context.Context) error {
		for _, broker := range s.inUse.kafka.Seeds() {
			if _, err := oracle.Lookup(ctx, broker, topic, partitions-1); err != nil {
				return err
			}
		}
		return nil
	}))
	require.NoError(s, cl.ProduceSync(s.ctx, records...).FirstErr())
	s.facts["topic "+topic] = func(ctx context.Context, cl *kgo.Client) error {
		n, err := partitionsOf(ctx, cl, topic)
		if err != nil || n != int(partitions) {
			return cmp.Or(err, fmt.Errorf("%s has %d partitions instead of %d", topic, n, partitions))
		}
		seeds := strings.Join(cl.OptValue(kgo.SeedBrokers).([]string), ",")
		for p := range partitions {
			log, err := oracle.Dump(ctx, seeds, topic, p, oracle.ReadCommitted)
			if err != nil {
				return err
			}
			if len(log) == 0 || string(log[len(log)-1].Value) != value {
				return fmt.Errorf("%s/%d doesn't end with %q: %v", topic, p, value, log)
			}
		}
		return nil
	}
	return s.facts["topic "+topic]
}

// partitionsOf returns 0 for a topic that the brokers don't list.
func partitionsOf(ctx context.Context, cl *kgo.Client, topic string) (int, error) {
	topics, err := topicsOf(ctx, cl)
	return topics[topic], err
}

// topicsOf returns the number of partitions of each topic. It bypasses kadm's cache.
func topicsOf(ctx context.Context, cl *kgo.Client) (map[string]int, error) {
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, cl)
	if err != nil {
		return nil, err
	}
	topics := map[string]int{}
	for _, topic := range resp.Topics {
		topics[*topic.Topic] = len(topic.Partitions)
	}
	return topics, nil
}

func (s *standbyLife) deleteTopic(topic string) lifeStep {
	return func() lifeEvent {
		s.facts["topic "+topic] = func(ctx context.Context, cl *kgo.Client) error {
			n, err := partitionsOf(ctx, cl, topic)
			return cmp.Or(err, await.Unless(n == 0, "the deleted topic %s is back", topic))
		}
		return s.change(lifeEvent{kind: "topic deleted", detail: topic}, func(adm *kadm.Client, throughFront bool) error {
			s.deletions.topics = append(s.deletions.topics, topic)
			s.noteDeletion(throughFront, "topic", fmt.Sprint(topic, " ", len(s.deletions.topics)))
			_, err := adm.DeleteTopic(s.ctx, topic)
			return err
		})
	}
}

func (s *standbyLife) setConfig(topic, key, value string) lifeStep {
	return func() lifeEvent {
		has := func(ctx context.Context, cl *kgo.Client) error {
			described, err := kadm.NewClient(cl).DescribeTopicConfigs(ctx, topic)
			if err != nil {
				return err
			}
			for _, config := range described[0].Configs {
				if config.Key == key {
					return await.Unless(config.MaybeValue() == value, "%s has %s=%s instead of %s", topic, key, config.MaybeValue(), value)
				}
			}
			return cmp.Or(described[0].Err, fmt.Errorf("%s has no %s", topic, key))
		}
		s.facts[topic+" "+key] = has
		event := lifeEvent{kind: key + " set", detail: topic + " to " + value, copied: has}
		return s.change(event, func(adm *kadm.Client, _ bool) error {
			altered, err := adm.AlterTopicConfigs(s.ctx, []kadm.AlterConfig{{Name: key, Value: &value}}, topic)
			if err != nil {
				return err
			}
			return altered[0].Err
		})
	}
}

// oldestAfterExpiry is the sum of the lowered retention, a segment's length and the time between two of the brokers' sweeps.
const oldestAfterExpiry = 40 * time.Second

// raiseRetention first lets the lower retention free the source's disks. If it were taken back before that, the copy might have deleted
// records that the source keeps, and the verdict would be right to say so.
func (s *standbyLife) raiseRetention() lifeEvent {
	require.NoError(s, await.Poll{Every: 500 * time.Millisecond, Limit: 2 * time.Minute}.For(s.ctx, func(ctx context.Context) error {
		for p := range int32(lastingPartitions) {
			log, err := oracle.Dump(ctx, s.address(), expiringTopic, p, oracle.ReadCommitted)
			if err != nil {
				return err
			}
			if len(log) > 0 && time.Since(time.UnixMilli(log[0].Timestamp)) > oldestAfterExpiry {
				return fmt.Errorf("%s/%d still begins with %v", expiringTopic, p, log[0])
			}
		}
		return nil
	}))
	s.deletions.expiries = append(s.deletions.expiries, time.Now())
	return s.setConfig(expiringTopic, "retention.ms", "86400000")()
}

// deleteRecords purges a topic up to the records of the last seconds, as an application does that has worked them off.
func (s *standbyLife) deleteRecords() lifeEvent {
	event := s.change(lifeEvent{kind: "records deleted", detail: purgedTopic}, func(adm *kadm.Client, throughFront bool) error {
		s.noteDeletion(throughFront, "records", purgedTopic)
		recent, err := adm.ListOffsetsAfterMilli(s.ctx, time.Now().Add(-5*time.Second).UnixMilli(), purgedTopic)
		if err := cmp.Or(err, recent.Error()); err != nil {
			return err
		}
		deleted, err := adm.DeleteRecords(s.ctx, recent.Offsets())
		return cmp.Or(err, deleted.Error())
	})
	startsOf := func(ctx context.Context, cl *kgo.Client) (kadm.Offsets, error) {
		starts, err := kadm.NewClient(cl).ListStartOffsets(ctx, purgedTopic)
		return starts.Offsets(), cmp.Or(err, starts.Error())
	}
	cl := s.atFront()
	defer cl.Close()
	want, err := startsOf(s.ctx, cl)
	require.NoError(s, err)
	s.facts["start of "+purgedTopic] = func(ctx context.Context, cl *kgo.Client) error {
		got, err := startsOf(ctx, cl)
		for p, start := range want[purgedTopic] {
			at := got[purgedTopic][p].At
			err = cmp.Or(err, await.Unless(at == start.At, "%s/%d begins at %d instead of %d", purgedTopic, p, at, start.At))
		}
		return err
	}
	return event
}
