// Package systopic says which topics belong to Kafka, its vendors or Lockstep. Each cluster has its own of these, so they
// stay behind when clients move.
//
// Two leading underscores don't say that. Debezium writes to __debezium-heartbeat.*, and MSK Connect keeps its offsets in
// __amazon_msk_connect_offsets_*. A name in doubt is an application's, because nobody is told about the others.
package systopic

import "strings"

// prefixes begin the names. Each has two underscores, so the default of topics.exclude leaves all of them out.
func prefixes() []string {
	return []string{
		// Kafka. Its metadata calls only the first three internal.
		"__consumer_offsets", "__transaction_state", "__share_group_state", "__remote_log_metadata",
		// Lockstep. The second name is also that of KIP-1279.
		"__lockstep", "__mirror_state",
		// Amazon MSK, AutoMQ, Confluent, Strimzi and Cruise Control.
		"__amazon_msk_canary", "__auto_balancer_metrics", "__confluent", "__internal_confluent", "__strimzi",
		"__CruiseControlMetrics", "__KafkaCruiseControl",
	}
}

// Is reports whether a topic belongs to Kafka, its vendors or Lockstep. internal is the flag from the cluster's metadata,
// and false where only the name is known.
func Is(name string, internal bool) bool {
	for _, prefix := range prefixes() {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return internal
}

// Expression returns the entry of topics.exclude that leaves out just the names that [Is] knows.
func Expression() string {
	all := prefixes()
	for i, prefix := range all {
		all[i] = strings.TrimPrefix(prefix, "__")
	}
	return "__(" + strings.Join(all, "|") + ").*"
}
