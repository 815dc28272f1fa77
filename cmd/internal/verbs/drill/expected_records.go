package drill

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// expectedLog holds the expected contents of one partition of a drill's stand-in topic, based on the records that the drill has written.
// The drill uses it to check the records and offsets that Lockstep returns.
type expectedLog struct {
	topic     string
	partition int32
	sent      int
	acked     map[int64]string // the values that the source has acknowledged, by offset
	end       int64            // the offset after the last acknowledged record
	// Consumers of the copy could read up to visibleEnd before the failover, so the failover must keep all records below it.
	visibleEnd         int64
	failoverEnd        int64  // the offset at which the mirrored records ended at the failover
	valueAfterFailover string // the value that the drill wrote at failoverEnd after the failover

	next  int64 // the offset that the consumer must read next
	epoch int32 // the leader epoch of the last record that the consumer has read
}

func (l *expectedLog) String() string { return partkey.Of(l.topic, l.partition).String() }

// newRecord returns a new record for the partition. Its key is unique, so compaction never removes it.
func (l *expectedLog) newRecord(side string) *kgo.Record {
	l.sent++
	v := fmt.Appendf(nil, "drill record %d of partition %d, written to the %s", l.sent, l.partition, side)
	return &kgo.Record{Topic: l.topic, Partition: l.partition, Key: v, Value: v}
}

// checkNext checks that r is the record that the consumer should read next after the failover.
func (l *expectedLog) checkNext(r *kgo.Record) error {
	// If a write was retried, the offset may hold a duplicate that was never acknowledged. known is false then, and the value is not
	// checked.
	want, known := l.acked[r.Offset]
	if r.Offset == l.failoverEnd {
		want, known = l.valueAfterFailover, true
	}
	switch {
	case r.Offset != l.next:
		return fmt.Errorf("%s: the reader got offset %d instead of %d", l, r.Offset, l.next)
	case r.Offset > l.failoverEnd:
		return fmt.Errorf("%s: offset %d holds a record that the drill has not written here", l, r.Offset)
	case known && string(r.Value) != want:
		return fmt.Errorf("%s: offset %d does not hold the record that was written there", l, r.Offset)
	case r.Offset == l.failoverEnd && r.LeaderEpoch <= l.epoch:
		return fmt.Errorf("%s: the first record after the failover has leader epoch %d, which is not above the source's %d",
			l, r.LeaderEpoch, l.epoch)
	}
	l.next = r.Offset + 1
	l.epoch = r.LeaderEpoch
	return nil
}

// expectedLogs holds the expected contents of all partitions of a drill's stand-in topics, with one entry for each partition.
type expectedLogs []*expectedLog

// of returns a partition's expected log. The drill's clients use only the stand-ins' partitions, so the partition should always be found.
func (ls expectedLogs) of(topic string, partition int32) *expectedLog {
	for _, l := range ls {
		if l.partition == partition && l.topic == topic {
			return l
		}
	}
	return &expectedLog{topic: topic, partition: partition, next: -1}
}

// offsets returns one offset for each partition of the stand-in topics. The given function chooses that offset from the partition's
// expected contents.
func (ls expectedLogs) offsets(at func(*expectedLog) int64) (out kadm.Offsets) {
	for _, l := range ls {
		out.AddOffset(l.topic, l.partition, at(l), -1)
	}
	return out
}
