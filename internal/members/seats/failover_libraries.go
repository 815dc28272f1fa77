package seats

import (
	"strings"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Library identifies a client's Kafka library. It determines how a front treats the client's group member after a failover has evicted the
// member.
//
// For some libraries, the front replaces the coordinator's errors. TestAFailoverIsNoWorseThanAnOutage must first have shown that the
// library's applications need the replacement, and lose no output because of it.
type Library uint8

// These are the client libraries that a front distinguishes.
const (
	Other Library = iota
	// Streams must get the error of a failed commit, because Kafka Streams deletes a repartition topic's records once it has committed
	// their offsets.
	Streams
	Java
	Librdkafka
	FranzGo
	// KafkaPython keeps its positions while it joins, even with an eager assignor.
	KafkaPython
	// Unnamed covers aiokafka, kafka-go and kafkajs, which send no software name in ApiVersions. They join again by themselves after any
	// refusal.
	Unnamed
)

// LibraryOf identifies a client's library. software is the name and version from the client's ApiVersions request, separated by a space.
// request is the header of the current request. streams means that the client id belongs to Kafka Streams.
func LibraryOf(software string, request protocol.RequestHeader, streams bool) Library {
	name, _, _ := strings.Cut(software, " ")
	api, known := protocol.LookupAPI(request.Key)
	flexible := known && api.Flexible(request.Version)
	switch {
	case streams:
		return Streams
	case name == "" && flexible:
		// If its connection is reset twice during ApiVersions, as when a cluster dies, franz-go falls back to version 0, which has no
		// software name. The libraries that never send a name use older, non-flexible versions of the group requests.
		return FranzGo
	case name == "":
		return Unnamed
	case name == "apache-kafka-java":
		return Java
	case strings.Contains(software, "rdkafka"), strings.HasPrefix(name, "confluent-kafka-"):
		// each binding of librdkafka sends its own name
		return Librdkafka
	case name == "kgo":
		return FranzGo
	case name == "kafka-python":
		return KafkaPython
	}
	return Other
}

// dropsCommits reports whether an evicted member's commits are acknowledged although they are not stored.
func (l Library) dropsCommits() bool { return l != Other && l != Streams }

// getsRebalance reports whether the front makes an eviction look like a rebalance for this library.
func (l Library) getsRebalance() bool { return l.dropsCommits() && l != Unnamed }
