package needs

import (
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file lists every broker config that can affect a client. testdata/other_settings.txt lists all other configs, with the reasons why
// they don't matter. TestMoveBetweenClustersThatDiffer fails if a real broker has a config that is in neither file.

// configRule is a rule for comparing one broker or topic config between the source and the destination. It says which values are worse for
// clients, and which observed behaviour of clients depends on the config.
type configRule struct {
	key string
	// worse reports whether its first argument is stricter or less safe than its second. The second argument is the source's value, or the
	// value that a client needs.
	worse func(value, than string) bool
	// gate is the check under which a worse value on the destination is reported. If gate is empty, that check is GateSettings.
	gate string

	need         Kind // the kind of client behaviour that depends on the config; empty if requests don't reveal such behaviour
	api          kmsg.Key
	kafkaDefault string // the value to assume if the brokers hide the config
	description  string // describes that behaviour in messages; %s stands for the clients' value
}

// aboutLogins reports whether a config says how clients log in, or how a login becomes a principal.
func (r configRule) aboutLogins() bool {
	family, _, _ := strings.Cut(r.key, ".")
	return slices.Contains([]string{"sasl", "ssl", "principal"}, family)
}

const autoCreate = "auto.create.topics.enable"

func brokerRules() []configRule {
	const noLimit = "2147483647"
	return slices.Concat([]configRule{
		{
			key:          "transaction.max.timeout.ms",
			worse:        lower,
			need:         TransactionTimeout,
			kafkaDefault: "900000",
			description:  "a transaction.timeout.ms of %s",
		},
		{
			key:          "group.max.session.timeout.ms",
			worse:        lower,
			need:         SessionTimeout,
			kafkaDefault: "1800000",
			description:  "a session.timeout.ms of %s",
		},
		{
			key:          "group.min.session.timeout.ms",
			worse:        higher,
			need:         SessionTimeout,
			kafkaDefault: "6000",
			description:  "a session.timeout.ms of %s",
		},
		{key: "group.consumer.assignors", worse: lacksItem, need: Assignor, kafkaDefault: "uniform,range", description: "the assignor %s"},
		{key: "group.max.size", worse: lower, need: Members, api: kmsg.Heartbeat, kafkaDefault: noLimit, description: "%s members"},
		{
			key:          "group.consumer.max.size",
			worse:        lower,
			need:         Members,
			api:          kmsg.ConsumerGroupHeartbeat,
			kafkaDefault: noLimit,
			description:  "%s members",
		},
		{
			key:          "group.streams.max.size",
			worse:        lower,
			need:         Members,
			api:          kmsg.StreamsGroupHeartbeat,
			kafkaDefault: noLimit,
			description:  "%s members",
		},
		{
			key:          "group.share.max.size",
			worse:        lower,
			need:         Members,
			api:          kmsg.ShareGroupHeartbeat,
			kafkaDefault: "200",
			description:  "%s members",
		},
		{
			key:          "socket.request.max.bytes",
			worse:        lower,
			need:         RequestBytes,
			kafkaDefault: "104857600",
			description:  "requests of %s bytes or more",
		},
		{
			key:          "offset.metadata.max.bytes",
			worse:        lower,
			need:         CommitBytes,
			kafkaDefault: "4096",
			description:  "commits with %s bytes of metadata or more",
		},
		{key: "delete.topic.enable", worse: turnedOff, need: Deletes, kafkaDefault: "true", description: "the deletion of topics"},
		// Most managed clusters that hide this config have it set to false.
		{
			key:          autoCreate,
			worse:        turnedOff,
			need:         Creates,
			kafkaDefault: "false",
			description:  "topics that are created on demand, such as %s",
		},
	},
		// No single request shows whether clients depend on these limits. The limits are reached by all clients together, or after a long
		// time.
		rulesFor("", lower, `connections.max.idle.ms fetch.max.bytes group.share.max.share.sessions max.connection.creation.rate max.connections
			max.connections.per.ip max.incremental.fetch.session.cache.slots max.request.partition.size.limit offsets.commit.timeout.ms
			producer.id.expiration.ms sasl.server.max.receive.size telemetry.max.bytes transactional.id.expiration.ms
			delegation.token.expiry.time.ms delegation.token.max.lifetime.ms remote.fetch.max.wait.ms remote.list.offsets.request.timeout.ms
			sasl.oauthbearer.clock.skew.seconds`),
		// Mirrored topics have their own values for these configs, but a topic that clients create later gets the brokers' values.
		rulesFor("", lower, "log.message.timestamp.after.max.ms log.message.timestamp.before.max.ms message.max.bytes log.segment.bytes"),
		rulesFor("", differs, "compression.type log.cleanup.policy log.message.timestamp.type log.cleaner.max.compaction.lag.ms num.partitions"),
		// These configs determine a client's identity and what the client is allowed to do.
		rulesFor("", differs, `alter.config.policy.class.name client.quota.callback.class connections.max.reauth.ms create.topic.policy.class.name
			max.connections.per.ip.overrides principal.builder.class sasl.kerberos.principal.to.local.rules sasl.kerberos.service.name
			sasl.oauthbearer.expected.audience sasl.oauthbearer.expected.issuer sasl.oauthbearer.scope.claim.name sasl.oauthbearer.sub.claim.name
			ssl.client.auth ssl.principal.mapping.rules`),
		rulesFor("", lacksItem, "group.share.assignors replica.selector.class sasl.enabled.mechanisms"),
		rulesFor("", narrower, "group.consumer.migration.policy"),
		rulesFor("", turnedOff, "log.cleaner.enable transaction.two.phase.commit.enable"),

		rulesFor(GateSafety, lower,
			`default.replication.factor log.cleaner.delete.retention.ms log.cleaner.min.compaction.lag.ms log.retention.bytes
			log.retention.ms min.insync.replicas offsets.retention.minutes offsets.topic.replication.factor share.coordinator.state.topic.min.isr
			share.coordinator.state.topic.replication.factor transaction.state.log.min.isr transaction.state.log.replication.factor`),
		rulesFor(GateSafety, higher, "log.flush.interval.messages log.flush.interval.ms log.flush.scheduler.interval.ms"),
		rulesFor(GateSafety, turnedOn, "unclean.leader.election.enable"),
	)
}

func rulesFor(gate string, worse func(value, than string) bool, keys string) (all []configRule) {
	for key := range strings.FieldsSeq(keys) {
		all = append(all, configRule{key: key, worse: worse, gate: gate})
	}
	return all
}

// SettingKeys returns the keys of the broker configs that must be read into an [Offer]. These are the keys of brokerRules, and a few keys
// that special checks use.
func SettingKeys() []string {
	keys := []string{
		"log.retention.hours", "log.retention.minutes", "group.coordinator.rebalance.protocols", "group.initial.rebalance.delay.ms",
		"transaction.partition.verification.enable", AllowEveryone,
	}
	for _, r := range brokerRules() {
		keys = append(keys, r.key)
	}
	return keys
}

// parseLimit parses the value of a config in which null and negative numbers mean "unlimited".
func parseLimit(value string) int64 {
	if n, err := strconv.ParseInt(value, 10, 64); err == nil && n >= 0 {
		return n
	}
	return 1<<63 - 1
}

func lower(value, than string) bool     { return parseLimit(value) < parseLimit(than) }
func higher(value, than string) bool    { return parseLimit(value) > parseLimit(than) }
func differs(value, than string) bool   { return value != than }
func turnedOff(value, than string) bool { return value == "false" && than != "false" }
func turnedOn(value, than string) bool  { return value == "true" && than != "true" }

// lacksItem reports whether the comma-separated list in value lacks an item of the list in required. It ignores package names and the
// suffix "Assignor", because Kafka 3 lists assignors by class name and Kafka 4 by short name.
func lacksItem(value, required string) bool {
	return slices.ContainsFunc(strings.Split(required, ","), func(item string) bool {
		item = strings.TrimSpace(item[strings.LastIndex(item, ".")+1:])
		return !listContains(value, strings.TrimSuffix(item, "Assignor"))
	})
}

// narrower compares two values of group.consumer.migration.policy. It reports whether value forbids a change of group protocol that other
// allows.
func narrower(value, other string) bool {
	return !strings.EqualFold(value, other) && !listContains(value, "bidirectional") && !listContains(other, "disabled")
}
