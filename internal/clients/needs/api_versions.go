package needs

import (
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// groupProtocol describes one of Kafka's newer group protocols (consumer, streams or share), so that Lockstep can check whether a cluster
// has it enabled. Brokers advertise a protocol's heartbeat API even when the protocol is disabled. They then respond with
// UNSUPPORTED_VERSION, which is fatal for a member.
type groupProtocol struct {
	name      string
	heartbeat kmsg.Key
	feature   string
}

func groupProtocols() []groupProtocol {
	return []groupProtocol{
		{"consumer", kmsg.ConsumerGroupHeartbeat, "group.version"},
		{"streams", kmsg.StreamsGroupHeartbeat, "streams.version"},
		{"share", kmsg.ShareGroupHeartbeat, "share.version"},
	}
}

func (j *judge) checkGroupProtocols() {
	const what, key = "members of groups", "group.coordinator.rebalance.protocols"
	for _, p := range groupProtocols() {
		rows := filterRows(slices.Concat(j.needs[Protocol], j.needs[Members]), func(r Row) bool { return r.API == p.heartbeat.Int16() })
		off := "the brokers there have switched off the " + p.name + " protocol"
		to := &j.Destination
		switch {
		case !to.Has(p.heartbeat):
			j.reportUnmet(GateMembers, what, rows, "the brokers there lack the "+p.name+" protocol",
				"Upgrade them, or give those consumers group.protocol=classic, which share groups lack.", nil)
		case to.LacksFeature(p.feature):
			j.reportUnmet(GateMembers, what, rows, off,
				"Switch it on.", to.Tool("kafka-features.sh", "upgrade", "--feature", p.feature+"=1"))
		case p.name != "share" && slices.ContainsFunc(to.Settings[key].Values, func(v string) bool { return v != "" && !listContains(v, p.name) }):
			j.reportUnmet(GateMembers, what, rows, off, "Add "+p.name+" to "+key+" on them, which needs their restart.", nil)
		}
	}
}

func versionsOf(rows []Row) string {
	var names []string
	for _, r := range rows {
		names = append(names, fmt.Sprintf("%s v%d", kmsg.NameForKey(r.API), r.Value))
	}
	return problem.ListFirst(sorted(names), 5)
}

// exemptFromVersionCheck reports whether checkVersions ignores an API that the destination lacks. Either clients can work without the API,
// or the API belongs to a group protocol, which checkGroupProtocols checks.
func exemptFromVersionCheck(key kmsg.Key) bool {
	return slices.Contains([]kmsg.Key{
		kmsg.GetTelemetrySubscriptions, kmsg.PushTelemetry, kmsg.DescribeCluster, kmsg.DescribeTopicPartitions, kmsg.ConsumerGroupDescribe,
		kmsg.ConsumerGroupHeartbeat, kmsg.StreamsGroupHeartbeat, kmsg.ShareGroupHeartbeat, kmsg.ShareFetch, kmsg.ShareAcknowledge,
	}, key)
}

// checkVersions reports the clients that use API versions which the destination doesn't support. It assumes that a client which sends
// ApiVersions chooses the newest version that both the client and the broker support.
func (j *judge) checkVersions() {
	const what = "API versions"
	var old, young, lacking []Row
	for _, r := range slices.Concat(j.needs[Speaks], j.needs[Assumes]) {
		key := kmsg.Key(r.API)
		v := int16(r.Value)
		_, offered := j.Source.Versions(key)
		switch oldest, newest := j.Destination.Versions(key); {
		case oldest > newest:
			if !exemptFromVersionCheck(key) && j.isCurrent(r) {
				lacking = append(lacking, r)
			}
		case v < oldest && (v < offered || r.Kind == Assumes):
			old = append(old, r)
		case v > newest && r.Kind == Assumes:
			young = append(young, r)
		}
	}
	j.reportUnmet(GateVersions, what, old, "the brokers there no longer have "+versionsOf(old),
		"Upgrade the library, or raise the version of Kafka that it is configured for.", nil)
	j.reportUnmet(GateVersions, what, young,
		"the library sends "+versionsOf(young)+" without asking, and the brokers there have only older versions",
		"Configure the library for the destination's version of Kafka, or upgrade the brokers.", nil)
	if len(lacking) > 0 {
		// These are admin clients, because every cluster that Lockstep supports has the APIs of producers and consumers.
		j.warn(GateVersions, "the destination lacks "+versionsOf(lacking)+", as used by "+describeClients(lacking),
			"Upgrade its brokers if that is needed.", nil)
	}
	if len(old)+len(young) > 0 {
		return
	}
	var only []string
	for _, key := range []kmsg.Key{kmsg.Produce, kmsg.Fetch, kmsg.Metadata} {
		from, to := j.Source.Versions(key)
		oldest, newest := j.Destination.Versions(key)
		if oldest > from {
			only = append(only, fmt.Sprintf("%s before v%d", key.Name(), oldest))
		}
		if newest < to {
			only = append(only, fmt.Sprintf("%s after v%d", key.Name(), newest))
		}
	}
	if len(only) > 0 {
		j.warn(GateVersions, "only the source has "+joinWithAnd(only)+", on which no client was seen to depend",
			"Try the clients that keep one version, such as sarama and kafka-python, on the destination.", nil)
	}
}

// checkUnserved reports the clients that send API versions which the front doesn't support. The finding is only a warning, because anybody
// can cause it. The front refuses such a request before any broker has authenticated the sender.
func (j *judge) checkUnserved() {
	rows := filterRows(j.Seen.Rows, func(r Row) bool { return r.Kind == Unserved && j.Now.Sub(r.Last) <= activeTimeout })
	if len(rows) > 0 {
		j.found = append(j.found, Finding{Gate: GateVersions, Last: lastUsed(rows), Problem: problem.Problem{
			Kind: KindUnserved, Title: "the front can't serve some clients",
			Cause:  "the front closes the connections of " + describeClients(rows) + ", because it does not offer " + versionsOf(rows),
			Remedy: "Use a library that asks for the API versions and reads with Fetch v4 (Kafka 0.11) or later, or connect it to the brokers.",
		}})
	}
}

// listContains reports whether a config's list contains a name, ignoring case. The name may be part of a class name.
func listContains(value, name string) bool {
	return strings.Contains(strings.ToLower(value), strings.ToLower(name))
}
