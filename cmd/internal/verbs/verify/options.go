package verify

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Options configures a comparison of a mirror's source with its destination: how to reach the clusters, which topics to compare, and the
// limits on speed and memory.
type Options struct {
	// Source and Destination hold each cluster's client options, such as seed brokers and security. Destination must lead to a Lockstep
	// listener.
	Source, Destination []kgo.Opt
	// Topics names the topics to compare. If it is empty, Match selects among the source's topics.
	Topics []string
	// Match selects the source's topics to compare. Its argument internal says whether the source marks the topic as internal. The default
	// selects all topics that are not internal.
	Match func(topic string, internal bool) bool

	// CaughtUp makes the comparison run up to the source's last stable offset, so that a lagging destination is reported as different.
	// Otherwise the comparison stops at the lower of the two clusters' last stable offsets.
	CaughtUp bool
	// Newest limits the comparison to this number of offsets at the end of each partition. 0 compares all offsets.
	Newest int64
	// Rate limits the bytes read per second from both clusters together. 0 means no limit.
	Rate int
	// Parallel is how many partitions are compared at a time. The default is 4.
	Parallel int
	// Resume optionally names a file that records the progress, so that a later run can continue from there.
	Resume string
	// MaxKeys limits how many keys of a compacted partition are in memory at a time. A partition that needs more is
	// read several times. The default is 1,000,000.
	MaxKeys int
	// RetryFor is how long an unreadable partition is retried. The default is 30 s.
	RetryFor time.Duration
	// Progress is called periodically, and never concurrently.
	Progress func(Progress)
}

// Progress says how many offsets a running `lockstep verify` has compared, and how many bytes it has read. It is passed to a callback, for
// example to show a progress bar.
type Progress struct {
	Done, Total int64 // the offsets compared so far, and the offsets to compare in all
	Bytes       int64 // the bytes read from both clusters
}

const (
	defaultParallel = 4
	defaultMaxKeys  = 1_000_000
	defaultRetryFor = 30 * time.Second
)

func (o *Options) check() error {
	for _, x := range []struct {
		what string
		n    int
	}{{"rate", o.Rate}, {"parallel", o.Parallel}, {"max keys", o.MaxKeys}, {"patience", int(o.RetryFor)}} {
		if x.n < 0 {
			return fmt.Errorf("%s may not be negative", x.what)
		}
	}
	if o.Parallel == 0 {
		o.Parallel = defaultParallel
	}
	if o.MaxKeys == 0 {
		o.MaxKeys = defaultMaxKeys
	}
	if o.RetryFor == 0 {
		o.RetryFor = defaultRetryFor
	}
	if o.Match == nil {
		o.Match = func(_ string, internal bool) bool { return !internal }
	}
	return nil
}

// Report is the result of comparing a mirror's source with its destination. It has the overall outcome, and the result of each partition.
type Report struct {
	Outcome     Outcome           `json:"outcome"`
	Source      string            `json:"source_cluster"`
	Destination string            `json:"destination_cluster"`
	Records     int64             `json:"records"` // the records that were compared and found equal
	Bytes       int64             `json:"bytes"`   // the bytes read from both clusters
	Seconds     float64           `json:"seconds"`
	Partitions  []PartitionReport `json:"partitions"`
}

// Outcome says whether the source and the destination were equal, were different, or could not be compared. It applies to one partition or
// to a whole comparison.
type Outcome string

// These are the outcomes. A run is Different if any partition is, and otherwise Failed if any partition is.
const (
	Equal     Outcome = "equal"
	Different Outcome = "different"
	Failed    Outcome = "not compared"
)

// PartitionReport is the result of comparing one partition between the source and the destination. It has the outcome, the compared range
// of offsets, and the first difference if there is one.
type PartitionReport struct {
	Topic            string  `json:"topic"`
	Partition        int32   `json:"partition"`
	Outcome          Outcome `json:"outcome"`
	SourceStart      int64   `json:"source_start"`
	DestinationStart int64   `json:"destination_start"`
	SourceEnd        int64   `json:"source_end"` // last stable offset
	DestinationEnd   int64   `json:"destination_end"`
	From             int64   `json:"from"` // the comparison covers [From, To)
	To               int64   `json:"to"`
	Resumed          bool    `json:"resumed,omitempty"` // an earlier run compared the records below From
	Records          int64   `json:"records"`
	ByBatch          int64   `json:"batches_compared_as_a_whole"`
	ByRecord         int64   `json:"batches_compared_by_records"` // counts the destination's batches
	Epochs           int     `json:"epochs"`
	// Compacted says that the partition was compared by the last value of each key.
	Compacted bool `json:"compacted,omitempty"`
	// OneSided counts the records that log compaction has so far removed on only one of the clusters.
	OneSided int64 `json:"one_sided,omitempty"`
	// DestinationAborted counts the batches of transactions that were aborted on the destination. A mirror writes no
	// such batches.
	DestinationAborted int64       `json:"destination_aborted,omitempty"`
	Notes              []string    `json:"notes,omitempty"`
	Difference         *Difference `json:"difference,omitempty"`
	Error              string      `json:"error,omitempty"`
	// Commands lists the commands that the texts of Error and Difference suggest.
	Commands problem.Commands `json:"-"`
}

// Kind says in what way the source and the destination differ, such as by a missing record or by a record's value.
type Kind string

// The kinds of difference.
const (
	KindTopic        Kind = "topic"          // the topic is missing on the destination
	KindPartition    Kind = "partition"      // the partition exists on only one cluster
	KindStart        Kind = "start"          // the destination's log starts after a record that the source still has
	KindMissing      Kind = "missing record" // only the source has the record
	KindExtra        Kind = "extra record"   // only the destination has the record
	KindEpoch        Kind = "leader epoch"
	KindTimestamp    Kind = "timestamp"
	KindKey          Kind = "key"
	KindValue        Kind = "value"
	KindHeaders      Kind = "headers"
	KindCRC          Kind = "crc"         // a batch that consumers would refuse
	KindEpochHistory Kind = "epoch chain" // an OffsetForLeaderEpoch response doesn't fit the records
	KindStale        Kind = "stale value" // in a compacted topic, only one cluster has a key's last record
)

// Difference describes the first place at which a partition differs between the source and the destination, with the record that each
// cluster has at that offset.
type Difference struct {
	Kind        Kind    `json:"kind"`
	Topic       string  `json:"topic"`
	Partition   int32   `json:"partition"`
	Offset      int64   `json:"offset"`
	Source      *Record `json:"source"` // nil if the source has no record at Offset
	Destination *Record `json:"destination"`
	Detail      string  `json:"detail"`
}

// String formats the difference for a person.
func (d *Difference) String() string {
	switch d.Kind {
	case KindTopic:
		return fmt.Sprintf("topic %s: %s", d.Topic, d.Detail)
	case KindPartition:
		return fmt.Sprintf("%s, partition %d: %s", d.Topic, d.Partition, d.Detail)
	}
	s := fmt.Sprintf("%s, partition %d, offset %d: %s: %s", d.Topic, d.Partition, d.Offset, d.Kind, d.Detail)
	if d.Source != nil || d.Destination != nil {
		s += fmt.Sprintf("\n  source:      %s\n  destination: %s", d.Source, d.Destination)
	}
	return s
}
