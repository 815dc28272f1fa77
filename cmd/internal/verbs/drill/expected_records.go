package drill

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// log is the drill's own account of a stand-in partition, against which it judges what Lockstep shows.
type log struct {
	topic     string
	partition int32
	sent      int
	acked     map[int64]string // the values that the source has acknowledged, by offset
	end       int64            // of those records
	shown     int64            // the end that the proxy has shown before the stop
	stop      int64            // where the stop has ended the mirrored records
	local     string           // the value that was written there afterwards

	next  int64 // the offset that the reader must get next
	epoch int32 // of the record before it
}

func (l *log) String() string { return partkey.Of(l.topic, l.partition).String() }

// record returns a record with a key of its own, which no cleaner removes.
func (l *log) record(side string) *kgo.Record {
	l.sent++
	v := fmt.Appendf(nil, "drill record %d of partition %d, written to the %s", l.sent, l.partition, side)
	return &kgo.Record{Topic: l.topic, Partition: l.partition, Key: v, Value: v}
}

// read judges the next record that the reader has got after the failover.
func (l *log) read(r *kgo.Record) error {
	want, known := l.acked[r.Offset] // a retried write may have left a copy that was never acknowledged
	if r.Offset == l.stop {
		want, known = l.local, true
	}
	switch {
	case r.Offset != l.next:
		return fmt.Errorf("%s: the reader got offset %d instead of %d", l, r.Offset, l.next)
	case r.Offset > l.stop:
		return fmt.Errorf("%s: offset %d holds a record that the drill has not written here", l, r.Offset)
	case known && string(r.Value) != want:
		return fmt.Errorf("%s: offset %d does not hold the record that was written there", l, r.Offset)
	case r.Offset == l.stop && r.LeaderEpoch <= l.epoch:
		return fmt.Errorf("%s: the first record after the failover has leader epoch %d, which is not above the source's %d",
			l, r.LeaderEpoch, l.epoch)
	}
	l.next = r.Offset + 1
	l.epoch = r.LeaderEpoch
	return nil
}

type logs []*log

// of returns a partition's log. The drill's clients see no other partitions.
func (ls logs) of(topic string, partition int32) *log {
	for _, l := range ls {
		if l.partition == partition && l.topic == topic {
			return l
		}
	}
	return &log{topic: topic, partition: partition, next: -1}
}

// offsets returns one offset of each log.
func (ls logs) offsets(at func(*log) int64) (out kadm.Offsets) {
	for _, l := range ls {
		out.AddOffset(l.topic, l.partition, at(l), -1)
	}
	return out
}
