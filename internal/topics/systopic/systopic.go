// Package systopic identifies system topics: the topics that belong to Kafka, its vendors or Lockstep. Each cluster has its own system
// topics, so they don't move with the clients.
//
// Two leading underscores don't make a topic a system topic. Debezium writes to __debezium-heartbeat.*, and MSK Connect keeps its offsets
// in __amazon_msk_connect_offsets_*.
//
// Lockstep can warn that an application's topic is not mirrored, but never warns about a system topic. So in case of doubt, a topic is
// treated as an application's.
package systopic

import "strings"

// prefixes returns the prefixes of system topics' names. Each prefix begins with two underscores, so the default of topics.exclude matches
// all system topics.
func prefixes() []string {
	return []string{
		// Kafka's topics. Metadata responses flag only the first three as internal.
		"__consumer_offsets", "__transaction_state", "__share_group_state", "__remote_log_metadata",
		// Lockstep's topics. KIP-1279 uses the second name too.
		"__lockstep", "__mirror_state",
		// Amazon MSK, AutoMQ, Confluent, Strimzi and Cruise Control.
		"__amazon_msk_canary", "__auto_balancer_metrics", "__confluent", "__internal_confluent", "__strimzi",
		"__CruiseControlMetrics", "__KafkaCruiseControl",
	}
}

// Is reports whether a topic belongs to Kafka, its vendors or Lockstep. internal is the flag from the cluster's metadata. A caller that
// knows only the name passes false.
func Is(name string, internal bool) bool {
	for _, prefix := range prefixes() {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return internal
}

// Expression returns an expression for topics.exclude that matches exactly the names that [Is] recognises.
func Expression() string {
	all := prefixes()
	for i, prefix := range all {
		all[i] = strings.TrimPrefix(prefix, "__")
	}
	return "__(" + strings.Join(all, "|") + ").*"
}
