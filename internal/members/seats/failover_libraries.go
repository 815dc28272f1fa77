package seats

import (
	"strings"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Library says which of the rules for a failover apply to a client. A library is spared the coordinator's refusals only if
// TestAFailoverIsNoWorseThanAnOutage has shown that its pipelines need that, and lose no output by it.
type Library uint8

// These are the libraries.
const (
	Other Library = iota
	// Streams must hear that a commit has failed, because it deletes the records that it has committed in a repartition topic.
	Streams
	Java
	Librdkafka
	FranzGo
	// KafkaPython keeps its positions while it joins, even with an eager assignor.
	KafkaPython
	// Unnamed stands for aiokafka, kafka-go and kafkajs, which give no name. They join again by themselves after any refusal.
	Unnamed
)

// LibraryOf takes the name and the version that a client has given in ApiVersions, with a space between them, and the header of
// its request. streams says that its client id is one of Kafka Streams.
func LibraryOf(software string, request protocol.RequestHeader, streams bool) Library {
	name, _, _ := strings.Cut(software, " ")
	api, known := protocol.LookupAPI(request.Key)
	flexible := known && api.Flexible(request.Version)
	switch {
	case streams:
		return Streams
	case name == "" && flexible:
		// When its ApiVersions is reset twice, as while a cluster dies, franz-go falls back to version 0, which has no name.
		// The libraries that never give one send a member's requests in older versions.
		return FranzGo
	case name == "":
		return Unnamed
	case name == "apache-kafka-java":
		return Java
	case strings.Contains(software, "rdkafka"), strings.HasPrefix(name, "confluent-kafka-"): // each binding gives its own name
		return Librdkafka
	case name == "kgo":
		return FranzGo
	case name == "kafka-python":
		return KafkaPython
	}
	return Other
}

// dropsCommits reports whether an evicted member's commits are acknowledged.
func (l Library) dropsCommits() bool { return l != Other && l != Streams }

// rebalances reports whether an evicted member is taken through a rebalance.
func (l Library) rebalances() bool { return l.dropsCommits() && l != Unnamed }
