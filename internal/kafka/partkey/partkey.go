// Package partkey defines the key that identifies a partition. It imports nothing of Lockstep, so that every package can use it.
package partkey

import (
	"cmp"
	"strconv"
)

// Key identifies a Kafka partition by its topic's name and its number, for example as the key of a map.
type Key struct {
	Topic     string
	Partition int32
}

// Of returns the key of a partition.
func Of(topic string, partition int32) Key { return Key{topic, partition} }

// String returns "topic-partition", as Kafka writes it.
func (k Key) String() string { return k.Topic + "-" + strconv.Itoa(int(k.Partition)) }

// Compare orders keys by topic, then by number.
func Compare(a, b Key) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}
