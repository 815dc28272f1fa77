package needs

import (
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This table has each config of Kafka's brokers that a client can feel. testdata/other_settings.txt has all others, with the
// reason. TestMoveBetweenClustersThatDiffer fails for a key of a real broker that neither names.

// rule says which difference in a config is worth a word, and which clients depend on it.
type rule struct {
	key string
	// worse reports whether a value may refuse or harm what the source's value, or a client's own, allows.
	worse func(value, than string) bool
	gate  string // empty for GateSettings

	need  Kind // empty if no request shows who depends on it
	api   kmsg.Key
	usual string // Kafka's default, for brokers that hide the key
	does  string // what those clients need; %s is their value
}

// aboutLogins reports whether a config says how clients log in, or how a login becomes a principal.
func (r rule) aboutLogins() bool {
	family, _, _ := strings.Cut(r.key, ".")
	return slices.Contains([]string{"sasl", "ssl", "principal"}, family)
}

const autoCreate = "auto.create.topics.enable"

func rules() []rule {
	const noLimit = "2147483647"
	return slices.Concat([]rule{
		{
			key:   "transaction.max.timeout.ms",
			worse: lower,
			need:  TransactionTimeout,
			usual: "900000",
			does:  "a transaction.timeout.ms of %s",
		},
		{key: "group.max.session.timeout.ms", worse: lower, need: SessionTimeout, usual: "1800000", does: "a session.timeout.ms of %s"},
		{key: "group.min.session.timeout.ms", worse: higher, need: SessionTimeout, usual: "6000", does: "a session.timeout.ms of %s"},
		{key: "group.consumer.assignors", worse: fewer, need: Assignor, usual: "uniform,range", does: "the assignor %s"},
		{key: "group.max.size", worse: lower, need: Members, api: kmsg.Heartbeat, usual: noLimit, does: "%s members"},
		{key: "group.consumer.max.size", worse: lower, need: Members, api: kmsg.ConsumerGroupHeartbeat, usual: noLimit, does: "%s members"},
		{key: "group.streams.max.size", worse: lower, need: Members, api: kmsg.StreamsGroupHeartbeat, usual: noLimit, does: "%s members"},
		{key: "group.share.max.size", worse: lower, need: Members, api: kmsg.ShareGroupHeartbeat, usual: "200", does: "%s members"},
		{key: "socket.request.max.bytes", worse: lower, need: RequestBytes, usual: "104857600", does: "requests of %s bytes or more"},
		{
			key:   "offset.metadata.max.bytes",
			worse: lower,
			need:  CommitBytes,
			usual: "4096",
			does:  "commits with %s bytes of metadata or more",
		},
		{key: "delete.topic.enable", worse: off, need: Deletes, usual: "true", does: "the deletion of topics"},
		// Managed clusters that hide this key mostly have it off.
		{key: autoCreate, worse: off, need: Creates, usual: "false", does: "topics that are created on demand, such as %s"},
	},
		// These limits are reached by all clients together, or after a long time.
		alike("", lower, `connections.max.idle.ms fetch.max.bytes group.share.max.share.sessions max.connection.creation.rate max.connections
			max.connections.per.ip max.incremental.fetch.session.cache.slots max.request.partition.size.limit offsets.commit.timeout.ms
			producer.id.expiration.ms sasl.server.max.receive.size telemetry.max.bytes transactional.id.expiration.ms
			delegation.token.expiry.time.ms delegation.token.max.lifetime.ms remote.fetch.max.wait.ms remote.list.offsets.request.timeout.ms
			sasl.oauthbearer.clock.skew.seconds`),
		// Mirror topics bring their own values, but a topic that clients create later gets these.
		alike("", lower, "log.message.timestamp.after.max.ms log.message.timestamp.before.max.ms message.max.bytes log.segment.bytes"),
		alike("", other, "compression.type log.cleanup.policy log.message.timestamp.type log.cleaner.max.compaction.lag.ms num.partitions"),
		// These say who a client is, and what it may do.
		alike("", other, `alter.config.policy.class.name client.quota.callback.class connections.max.reauth.ms create.topic.policy.class.name
			max.connections.per.ip.overrides principal.builder.class sasl.kerberos.principal.to.local.rules sasl.kerberos.service.name
			sasl.oauthbearer.expected.audience sasl.oauthbearer.expected.issuer sasl.oauthbearer.scope.claim.name sasl.oauthbearer.sub.claim.name
			ssl.client.auth ssl.principal.mapping.rules`),
		alike("", fewer, "group.share.assignors replica.selector.class sasl.enabled.mechanisms"),
		alike("", narrower, "group.consumer.migration.policy"),
		alike("", off, "log.cleaner.enable transaction.two.phase.commit.enable"),

		alike(GateSafety, lower,
			`default.replication.factor log.cleaner.delete.retention.ms log.cleaner.min.compaction.lag.ms log.retention.bytes
			log.retention.ms min.insync.replicas offsets.retention.minutes offsets.topic.replication.factor share.coordinator.state.topic.min.isr
			share.coordinator.state.topic.replication.factor transaction.state.log.min.isr transaction.state.log.replication.factor`),
		alike(GateSafety, higher, "log.flush.interval.messages log.flush.interval.ms log.flush.scheduler.interval.ms"),
		alike(GateSafety, on, "unclean.leader.election.enable"),
	)
}

func alike(gate string, worse func(value, than string) bool, keys string) (all []rule) {
	for key := range strings.FieldsSeq(keys) {
		all = append(all, rule{key: key, worse: worse, gate: gate})
	}
	return all
}

// SettingKeys returns the brokers' configs that an [Offer] is to have. Those that the table lacks have rules of their own.
func SettingKeys() []string {
	keys := []string{
		"log.retention.hours", "log.retention.minutes", "group.coordinator.rebalance.protocols", "group.initial.rebalance.delay.ms",
		"transaction.partition.verification.enable", AllowEveryone,
	}
	for _, r := range rules() {
		keys = append(keys, r.key)
	}
	return keys
}

// limit reads a config in which null and negative numbers mean "unlimited".
func limit(value string) int64 {
	if n, err := strconv.ParseInt(value, 10, 64); err == nil && n >= 0 {
		return n
	}
	return 1<<63 - 1
}

func lower(value, than string) bool  { return limit(value) < limit(than) }
func higher(value, than string) bool { return limit(value) > limit(than) }
func other(value, than string) bool  { return value != than }
func off(value, than string) bool    { return value == "false" && than != "false" }
func on(value, than string) bool     { return value == "true" && than != "true" }

// fewer reports whether a list lacks an item of another. Kafka 3 names its assignors by their classes, and Kafka 4 in short.
func fewer(value, than string) bool {
	return slices.ContainsFunc(strings.Split(than, ","), func(item string) bool {
		item = strings.TrimSpace(item[strings.LastIndex(item, ".")+1:])
		return !lists(value, strings.TrimSuffix(item, "Assignor"))
	})
}

// narrower compares the ways in which a group may change its protocol.
func narrower(value, than string) bool {
	return !strings.EqualFold(value, than) && !lists(value, "bidirectional") && !lists(than, "disabled")
}
