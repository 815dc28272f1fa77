package needs

import (
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// keeping has the configs of a topic that decide whether an acknowledged record stays.
func keeping() []rule {
	return slices.Concat(
		alike(GateSafety, lower, "min.insync.replicas retention.ms retention.bytes delete.retention.ms"),
		alike(GateSafety, higher, "flush.messages flush.ms"),
		alike(GateSafety, on, "unclean.leader.election.enable"),
	)
}

// KeepingKeys returns the topics' configs that a [Keeping] is to have.
func KeepingKeys() []string {
	keys := []string{"cleanup.policy"}
	for _, r := range keeping() {
		keys = append(keys, r.key)
	}
	return keys
}

// inForce returns the value of a topic's config, or "" if it is not known or has no effect.
func (o *Offer) inForce(topic, key string) string {
	values := o.Keeping.Topics[topic]
	switch policy := values["cleanup.policy"]; {
	case values[key] == "":
		return ""
	case key == "delete.retention.ms" && !lists(policy, "compact"):
		return "" // Tombstones expire only in a compacted topic.
	case (key == "retention.ms" || key == "retention.bytes") && !lists(policy, "delete"):
		return "" // Retention applies only with the policy delete.
	case key == "min.insync.replicas":
		return strconv.FormatInt(min(limit(values[key]), int64(o.Topics[topic].Replicas)), 10)
	}
	return values[key]
}

// safety compares the values in force, so it does not matter whether a broker, an operator or Lockstep's file has set them.
func (j *judge) safety() {
	from, to := &j.Source, &j.Destination

	// j.Ways says, for each of Lockstep's listeners, how its clients are connected to each cluster, and j.To is the
	// destination's index. It is empty if all clients are connected as Lockstep itself is. A switch should not silently drop
	// their encryption.
	losesTLS := func(both [2]Way) bool { return both[j.To.Other()].TLS && !both[j.To].TLS }
	ownWayLosesTLS := len(j.Ways) == 0 && from.TLS && !to.TLS
	if ownWayLosesTLS || slices.ContainsFunc(j.Ways, losesTLS) {
		j.warn(GateSafety, "the clients' records and logins would reach the destination without TLS",
			"Give Lockstep a listener of the destination that has TLS.", nil)
	}
	if from.Racks > 1 && to.Racks < min(from.Racks, 3) {
		j.warn(GateSafety, fmt.Sprintf("the source spreads its replicas over %d racks, and the destination over %s",
			from.Racks, plural.Of(max(to.Racks, 1), "rack")),
			"Set broker.rack on its brokers, and reassign the partitions.", nil)
	}
	if from.Keeping == nil || to.Keeping == nil {
		return
	}
	topics := slices.Sorted(maps.Keys(to.Keeping.Topics))
	thin := slices.DeleteFunc(append(slices.Clone(topics), "__consumer_offsets", "__transaction_state"), func(t string) bool {
		return to.Topics[t].Replicas == 0 || to.Topics[t].Replicas >= from.Topics[t].Replicas
	})
	if len(thin) > 0 {
		j.warn(GateSafety, fmt.Sprintf("the destination has fewer replicas of %s, such as %d in place of %d",
			some("topic", thin), to.Topics[thin[0]].Replicas, from.Topics[thin[0]].Replicas),
			"Add replicas with kafka-reassign-partitions.sh.", nil)
	}
	for _, r := range keeping() {
		weak := slices.DeleteFunc(slices.Clone(topics), func(t string) bool {
			here := from.inForce(t, r.key)
			there := to.inForce(t, r.key)
			return here == "" || there == "" || !r.worse(there, here)
		})
		if len(weak) == 0 {
			continue
		}
		t := weak[0]
		cause := fmt.Sprintf("the destination keeps %s less safely, with %s=%s in place of %s",
			some("topic", weak), r.key, show(to.inForce(t, r.key)), show(from.inForce(t, r.key)))
		if r.key == "min.insync.replicas" && slices.Contains(thin, t) { // the source's value could stop all writes
			j.warn(GateSafety, cause, "Raise it once the replicas are there.", nil)
			continue
		}
		j.warn(GateSafety, cause, "Give each topic the source's value.",
			to.Tool("kafka-configs.sh", "--alter", "--entity-type", "topics",
				"--entity-name", t, "--add-config", r.key+"="+from.inForce(t, r.key)))
	}
}
