package needs

import (
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// groupProtocol is one of the newer protocols of groups. Brokers list its heartbeat among their APIs even while it is switched
// off. They then answer UNSUPPORTED_VERSION, which is fatal for a member.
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

func (j *judge) protocols() {
	const what, key = "members of groups", "group.coordinator.rebalance.protocols"
	for _, p := range groupProtocols() {
		rows := where(slices.Concat(j.needs[Protocol], j.needs[Members]), func(r Row) bool { return r.API == p.heartbeat.Int16() })
		off := "the brokers there have switched off the " + p.name + " protocol"
		to := &j.Destination
		switch {
		case !to.Has(p.heartbeat):
			j.unmet(GateMembers, what, rows, "the brokers there lack the "+p.name+" protocol",
				"Upgrade them, or give those consumers group.protocol=classic, which share groups lack.", nil)
		case to.LacksFeature(p.feature):
			j.unmet(GateMembers, what, rows, off, "Switch it on.", to.Tool("kafka-features.sh", "upgrade", "--feature", p.feature+"=1"))
		case p.name != "share" && slices.ContainsFunc(to.Settings[key].Values, func(v string) bool { return v != "" && !lists(v, p.name) }):
			j.unmet(GateMembers, what, rows, off, "Add "+p.name+" to "+key+" on them, which needs their restart.", nil)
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

// judgedElsewhere reports whether clients do without an API that a broker lacks, or it belongs to a protocol of groups.
func judgedElsewhere(key kmsg.Key) bool {
	return slices.Contains([]kmsg.Key{
		kmsg.GetTelemetrySubscriptions, kmsg.PushTelemetry, kmsg.DescribeCluster, kmsg.DescribeTopicPartitions, kmsg.ConsumerGroupDescribe,
		kmsg.ConsumerGroupHeartbeat, kmsg.StreamsGroupHeartbeat, kmsg.ShareGroupHeartbeat, kmsg.ShareFetch, kmsg.ShareAcknowledge,
	}, key)
}

// versions relies on clients to choose the newest version that both sides have, if they ask at all.
func (j *judge) versions() {
	const what = "API versions"
	var old, young, lacking []Row
	for _, r := range slices.Concat(j.needs[Speaks], j.needs[Assumes]) {
		key := kmsg.Key(r.API)
		v := int16(r.Value)
		_, offered := j.Source.Versions(key)
		switch oldest, newest := j.Destination.Versions(key); {
		case oldest > newest:
			if !judgedElsewhere(key) && j.current(r) {
				lacking = append(lacking, r)
			}
		case v < oldest && (v < offered || r.Kind == Assumes):
			old = append(old, r)
		case v > newest && r.Kind == Assumes:
			young = append(young, r)
		}
	}
	j.unmet(GateVersions, what, old, "the brokers there no longer have "+versionsOf(old),
		"Upgrade the library, or raise the version of Kafka that it is configured for.", nil)
	j.unmet(GateVersions, what, young,
		"the library sends "+versionsOf(young)+" without asking, and the brokers there have only older versions",
		"Configure the library for the destination's version of Kafka, or upgrade the brokers.", nil)
	if len(lacking) > 0 { // every cluster that Lockstep runs on has what producers and consumers need, so these are administrators
		j.warn(GateVersions, "the destination lacks "+versionsOf(lacking)+", as used by "+who(lacking),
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
		j.warn(GateVersions, "only the source has "+listed(only)+", on which no client was seen to depend",
			"Try the clients that keep one version, such as sarama and kafka-python, on the destination.", nil)
	}
}

// unserved only warns, because a front refuses such a request before any broker has checked who sends it.
func (j *judge) unserved() {
	rows := where(j.Seen.Rows, func(r Row) bool { return r.Kind == Unserved && j.Now.Sub(r.Last) <= atWork })
	if len(rows) > 0 {
		j.found = append(j.found, Finding{Gate: GateVersions, Last: lastOf(rows), Problem: problem.Problem{
			Kind: KindUnserved, Title: "the front can't serve some clients",
			Cause:  "the front closes the connections of " + who(rows) + ", because it does not offer " + versionsOf(rows),
			Remedy: "Use a library that asks for the API versions and reads with Fetch v4 (Kafka 0.11) or later, or connect it to the brokers.",
		}})
	}
}

// lists reports whether a config's list has a name, perhaps as part of a class.
func lists(value, name string) bool {
	return strings.Contains(strings.ToLower(value), strings.ToLower(name))
}
