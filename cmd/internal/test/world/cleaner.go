package world

import (
	"reflect"
	"strings"
	"unsafe"
)

//go:linkname applyRetention github.com/twmb/franz-go/pkg/kfake.(*Cluster).applyRetention
func applyRetention(fake, log unsafe.Pointer, topic string)

//go:linkname compact github.com/twmb/franz-go/pkg/kfake.(*Cluster).compact
func compact(fake, log unsafe.Pointer, topic string)

// Sweep deletes the records that are past their retention. kfake's own ApplyRetention would also delete from topics that are only
// compacted, such as the ledger.
func (c *Cluster) Sweep() {
	c.clean("delete", func(fake, log reflect.Value, topic string) {
		applyRetention(fake.UnsafePointer(), log.UnsafePointer(), topic)
	})
}

// CompactLogs compacts the compacted topics, whatever their min.compaction.lag.ms. kfake's own Compact would also apply the retention, and
// raise the log start offsets.
func (c *Cluster) CompactLogs() {
	c.clean("compact", func(fake, log reflect.Value, topic string) {
		start := field(log, "logStartOffset").Int()
		compact(fake.UnsafePointer(), log.UnsafePointer(), topic)
		field(log, "logStartOffset").SetInt(start)
		// The aborted batches are gone. kfake also drops their markers, but not its index of them, as a broker does. A consumer would
		// take the producer's later batches for aborted.
		field(log, "abortedTxns").SetZero()
	})
}

// clean calls f for each partition of the topics that have the given cleanup policy.
func (c *Cluster) clean(policy string, f func(fake, log reflect.Value, topic string)) {
	c.inspect(func(fake reflect.Value) {
		data := field(fake, "data").Addr()
		configs := field(data, "tcfgs").Interface().(map[string]map[string]*string)
		for topic, logs := range field(data, "tps").Seq2() {
			policies := "delete"
			if set := configs[topic.String()]["cleanup.policy"]; set != nil {
				policies = *set
			}
			if !strings.Contains(policies, policy) {
				continue
			}
			for _, log := range logs.Seq2() {
				f(fake, log, topic.String())
			}
		}
	})
}
