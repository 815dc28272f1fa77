package proxytest

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// TopicPartition names a partition.
type TopicPartition struct {
	topic     string
	partition int32
}

// Key returns the key of a partition in View.Parts.
func Key(topic string, partition int32) TopicPartition { return TopicPartition{topic, partition} }

// View is a ledger view that the test sets.
type View struct {
	IsFresh bool
	ReadAt  time.Time
	Version uint64
	Topics  map[string]bool
	IDs     map[[16]byte]string
	Parts   map[TopicPartition]*ledger.Partition
}

func (v *View) Fresh() bool { return v.IsFresh }

func (v *View) FreshAt() time.Time { return v.ReadAt }

func (v *View) TopicsVersion() uint64 { return v.Version }

func (v *View) Any() bool { return len(v.Topics) > 0 }

func (v *View) Topic(t string) bool { return v.Topics[t] }

func (v *View) TopicByID(id [16]byte) (string, bool) { n, ok := v.IDs[id]; return n, ok }

func (v *View) All() (all []*ledger.Partition) {
	for _, p := range v.Parts {
		all = append(all, p)
	}
	return all
}

func (v *View) Partition(t string, p int32) *ledger.Partition {
	return v.Parts[TopicPartition{t, p}]
}
