package topicadmin

import (
	"strconv"
	"time"
)

// SpoolConfigs returns the required and the preferred configs of a topic whose records contain another topic's batches: a spool, or the
// archive of a deleted topic. Such records must never be compacted, and must be kept at least for the given retention.
func SpoolConfigs(replicas int, retention time.Duration) []ConfigChoice {
	millis := func(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) }
	return []ConfigChoice{
		// If the destination refuses these configs, they are validated one by one, in this order. A policy for new topics may demand
		// min.insync.replicas, and would refuse every attempt without it. So it comes first.
		{Key: "min.insync.replicas", Values: []string{strconv.Itoa(replicas/3 + 1)}},
		{Key: "cleanup.policy", Values: []string{"delete"}, Needed: true},
		{Key: "retention.bytes", Values: []string{"-1"}, Needed: true},
		{Key: "retention.ms", Values: []string{"-1", millis(max(retention, 7*24*time.Hour)), millis(retention)}, Needed: true},
		// A record in the spool can be as large as the source's largest batch.
		{Key: "max.message.bytes", Values: []string{strconv.Itoa(100 << 20), strconv.Itoa(8 << 20), strconv.Itoa(2 << 20)}},
		// An unclean election could lose records of the spool. With zero_loss, producers already have acknowledgements for these records,
		// and the destination has no other copy of them.
		{Key: "unclean.leader.election.enable", Values: []string{"false"}},
		{Key: "segment.bytes", Values: []string{strconv.Itoa(128 << 20)}},
		{Key: "compression.type", Values: []string{"producer"}},
	}
}
