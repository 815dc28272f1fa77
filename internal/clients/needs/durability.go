package needs

import (
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// durabilityRules returns the rules for the topic configs that determine whether an acknowledged record can be lost.
func durabilityRules() []configRule {
	return slices.Concat(
		rulesFor(GateSafety, lower, "min.insync.replicas retention.ms retention.bytes delete.retention.ms"),
		rulesFor(GateSafety, higher, "flush.messages flush.ms"),
		rulesFor(GateSafety, turnedOn, "unclean.leader.election.enable"),
	)
}

// DurabilityKeys returns the keys of the topic configs that must be read into a [Durability].
func DurabilityKeys() []string {
	keys := []string{"cleanup.policy"}
	for _, r := range durabilityRules() {
		keys = append(keys, r.key)
	}
	return keys
}

// effectiveValue returns the value of a topic's config, or "" if the value is not known or has no effect.
func (o *Offer) effectiveValue(topic, key string) string {
	values := o.Durability.Topics[topic]
	switch policy := values["cleanup.policy"]; {
	case values[key] == "":
		return ""
	case key == "delete.retention.ms" && !listContains(policy, "compact"):
		return "" // Tombstones expire only in a compacted topic.
	case (key == "retention.ms" || key == "retention.bytes") && !listContains(policy, "delete"):
		return "" // Retention applies only with the policy delete.
	case key == "min.insync.replicas":
		return strconv.FormatInt(min(parseLimit(values[key]), int64(o.Topics[topic].Replicas)), 10)
	}
	return values[key]
}

// checkSafety warns if the destination protects data less well than the source, in TLS, racks, replicas or topic configs. It compares the
// effective values, so it doesn't matter whether a broker, an operator or Lockstep's configuration has set them.
func (j *judge) checkSafety() {
	from, to := &j.Source, &j.Destination

	// A switch should not silently drop the clients' encryption. j.Routes says how the clients of each listener are connected to each
	// cluster, and j.To is the index of the destination. j.Routes is empty if all clients are connected in the same way as Lockstep itself.
	losesTLS := func(both [2]Route) bool { return both[j.To.Other()].TLS && !both[j.To].TLS }
	defaultLosesTLS := len(j.Routes) == 0 && from.TLS && !to.TLS
	if defaultLosesTLS || slices.ContainsFunc(j.Routes, losesTLS) {
		j.warn(GateSafety, "the clients' records and logins would reach the destination without TLS",
			"Give Lockstep a listener of the destination that has TLS.", nil)
	}
	if from.Racks > 1 && to.Racks < min(from.Racks, 3) {
		j.warn(GateSafety, fmt.Sprintf("the source spreads its replicas over %d racks, and the destination over %s",
			from.Racks, plural.Of(max(to.Racks, 1), "rack")),
			"Set broker.rack on its brokers, and reassign the partitions.", nil)
	}
	if from.Durability == nil || to.Durability == nil {
		return
	}
	topics := slices.Sorted(maps.Keys(to.Durability.Topics))
	underReplicated := slices.DeleteFunc(append(slices.Clone(topics), "__consumer_offsets", "__transaction_state"), func(t string) bool {
		return to.Topics[t].Replicas == 0 || to.Topics[t].Replicas >= from.Topics[t].Replicas
	})
	if len(underReplicated) > 0 {
		j.warn(GateSafety, fmt.Sprintf("the destination has fewer replicas of %s, such as %d in place of %d",
			countAndList("topic", underReplicated), to.Topics[underReplicated[0]].Replicas, from.Topics[underReplicated[0]].Replicas),
			"Add replicas with kafka-reassign-partitions.sh.", nil)
	}
	for _, r := range durabilityRules() {
		weak := slices.DeleteFunc(slices.Clone(topics), func(t string) bool {
			sourceValue := from.effectiveValue(t, r.key)
			destValue := to.effectiveValue(t, r.key)
			return sourceValue == "" || destValue == "" || !r.worse(destValue, sourceValue)
		})
		if len(weak) == 0 {
			continue
		}
		t := weak[0]
		cause := fmt.Sprintf("the destination keeps %s less safely, with %s=%s in place of %s",
			countAndList("topic", weak), r.key, formatValue(to.effectiveValue(t, r.key)), formatValue(from.effectiveValue(t, r.key)))
		if r.key == "min.insync.replicas" && slices.Contains(underReplicated, t) {
			// Don't suggest the source's value, because with too few replicas that value could make all writes fail.
			j.warn(GateSafety, cause, "Raise it once the replicas are there.", nil)
			continue
		}
		j.warn(GateSafety, cause, "Give each topic the source's value.",
			to.Tool("kafka-configs.sh", "--alter", "--entity-type", "topics",
				"--entity-name", t, "--add-config", r.key+"="+from.effectiveValue(t, r.key)))
	}
}
