package seats

import (
	"strings"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Library identifies a client's Kafka library. A failover evicts all consumers from their groups, and the library determines whether the
// front replaces the coordinator's errors for a consumer.
//
// Before you turn the replacement on for another library, run TestAFailoverIsNoWorseThanAnOutage with it. The test must show that the
// library's applications need the replacement, and lose no output because of it.
type Library uint8

// These are the client libraries that a front distinguishes.
const (
	Other Library = iota
	// Streams is Kafka Streams. After a failover, the front reports the refused commits of most libraries as successful, but never those of
	// Kafka Streams. Kafka Streams would delete a repartition topic's records if it believed that their offsets were committed.
	Streams
	Java
	Librdkafka
	FranzGo
	// KafkaPython keeps its positions while it joins, even with an eager assignor. So after a failover, the front must revoke its
	// partitions before it joins again.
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

// dropsCommits reports whether the front tells clients of this library that a commit has succeeded, when the coordinator has refused it
// because of a failover. The error would terminate many applications. Kafka Streams still gets the error, because it would lose data
// through a false success. So do the libraries that the front doesn't recognise.
func (l Library) dropsCommits() bool { return l != Other && l != Streams }

// getsRebalance reports whether the front fakes a rebalance for consumers with this client library, after a failover has evicted them from
// their groups. The faked rebalance replaces coordinator errors that could terminate the application.
func (l Library) getsRebalance() bool { return l.dropsCommits() && l != Unnamed }
