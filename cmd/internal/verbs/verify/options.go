package verify

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Options configures [Run].
type Options struct {
	// Source and Destination hold each side's client options, such as seed brokers and security. Destination must lead
	// to a Lockstep listener.
	Source, Destination []kgo.Opt
	// Topics names the topics to compare. If it is empty, Match selects among the source's topics.
	Topics []string
	// Match selects topics of the source, which also says whether a topic is internal. The default selects all that are
	// not internal.
	Match func(topic string, internal bool) bool

	// CaughtUp compares up to the source's last stable offset, so that a lagging destination differs. Otherwise the
	// comparison stops at the lower of the two ends.
	CaughtUp bool
	// Newest limits the comparison to so many offsets at the end of each partition. 0 compares all of them.
	Newest int64
	// Rate limits the bytes read per second from both sides together. 0 means no limit.
	Rate int
	// Parallel is how many partitions are compared at a time. The default is 4.
	Parallel int
	// Resume optionally names a file that records the progress, so that a later run can continue from there.
	Resume string
	// MaxKeys limits how many keys of a compacted partition are in memory at a time. A partition that needs more is
	// read several times. The default is 1,000,000.
	MaxKeys int
	// Patience is how long an unreadable partition is retried. The default is 30 s.
	Patience time.Duration
	// Progress is called periodically, and never concurrently.
	Progress func(Progress)
}

// Progress says how much a run has compared.
type Progress struct {
	Done, Total int64 // offsets
	Bytes       int64 // read from both sides
}

const (
	defaultParallel = 4
	defaultMaxKeys  = 1_000_000
	defaultPatience = 30 * time.Second
)

func (o *Options) check() error {
	for _, x := range []struct {
		what string
		n    int
	}{{"rate", o.Rate}, {"parallel", o.Parallel}, {"max keys", o.MaxKeys}, {"patience", int(o.Patience)}} {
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
	if o.Patience == 0 {
		o.Patience = defaultPatience
	}
	if o.Match == nil {
		o.Match = func(_ string, internal bool) bool { return !internal }
	}
	return nil
}

// Report is the outcome of a run.
type Report struct {
	Outcome     Outcome           `json:"outcome"`
	Source      string            `json:"source_cluster"`
	Destination string            `json:"destination_cluster"`
	Records     int64             `json:"records"` // compared and found equal
	Bytes       int64             `json:"bytes"`   // read from both sides
	Seconds     float64           `json:"seconds"`
	Partitions  []PartitionReport `json:"partitions"`
}

// Outcome is the verdict on a run or a partition.
type Outcome string

// These are the outcomes. A run is Different if any partition is, and otherwise Failed if any partition is.
const (
	Equal     Outcome = "equal"
	Different Outcome = "different"
	Failed    Outcome = "not compared"
)

// PartitionReport is the outcome of one partition.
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
	ByRecord         int64   `json:"batches_compared_by_records"` // of the destination
	Epochs           int     `json:"epochs"`
	// Compacted says that the partition was compared by the last value of each key.
	Compacted bool  `json:"compacted,omitempty"`
	OneSided  int64 `json:"one_sided,omitempty"` // records that one cleaner has removed already and the other not yet
	// DestinationAborted counts the batches of transactions that were aborted on the destination. A mirror writes no
	// such batches.
	DestinationAborted int64       `json:"destination_aborted,omitempty"`
	Notes              []string    `json:"notes,omitempty"`
	Difference         *Difference `json:"difference,omitempty"`
	Error              string      `json:"error,omitempty"`
	// Commands are those that Error and Difference name.
	Commands problem.Commands `json:"-"`
}

// Kind classifies a difference.
type Kind string

// The kinds of difference.
const (
	KindTopic      Kind = "topic"          // missing on the destination
	KindPartition  Kind = "partition"      // on one side only
	KindStart      Kind = "start"          // the destination's log begins after a record of the source
	KindMissing    Kind = "missing record" // on the destination
	KindExtra      Kind = "extra record"   // on the destination
	KindEpoch      Kind = "leader epoch"
	KindTimestamp  Kind = "timestamp"
	KindKey        Kind = "key"
	KindValue      Kind = "value"
	KindHeaders    Kind = "headers"
	KindCRC        Kind = "crc"         // a batch that consumers would refuse
	KindEpochChain Kind = "epoch chain" // OffsetForLeaderEpoch
	KindStale      Kind = "stale value" // compacted: the last record of a key is on one side only
)

// Difference describes the first difference in a partition.
type Difference struct {
	Kind        Kind    `json:"kind"`
	Topic       string  `json:"topic"`
	Partition   int32   `json:"partition"`
	Offset      int64   `json:"offset"`
	Source      *Record `json:"source"` // nil: nothing there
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
