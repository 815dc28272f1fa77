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
	// KafkaJS joins again by itself after any refusal, so only its commits are acknowledged.
	KafkaJS
)

// kafkaJSCommit is the version of kafkajs's commits. It gives no name, but neither do aiokafka and kafka-go, which send other versions.
const kafkaJSCommit = 5

// Library takes the name and the version that a client has given in ApiVersions, with a space between them. streams says that
// its client id is one of Kafka Streams.
func (q *Request) Library(software string, streams bool) Library {
	name, _, _ := strings.Cut(software, " ")
	switch {
	case streams:
		return Streams
	case name == "apache-kafka-java":
		return Java
	case strings.Contains(software, "rdkafka"), strings.HasPrefix(name, "confluent-kafka-"): // each binding gives its own name
		return Librdkafka
	case name == "kgo":
		return FranzGo
	case name == "kafka-python":
		return KafkaPython
	case software == "" && q.key == protocol.KeyOffsetCommit && q.version == kafkaJSCommit:
		return KafkaJS
	}
	return Other
}

func (l Library) spared() bool { return l != Other && l != Streams }
