package crowd

import (
	"slices"
	"strconv"

	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
)

// Library names the Kafka client library that one of a test's producers or consumers uses.
type Library string

// These are the client libraries. The packages clients and foreign pin their versions.
const (
	Java        Library = "java"
	Librdkafka  Library = "librdkafka"
	Franz       Library = "franz"
	Sarama      Library = "sarama"
	KafkaPython Library = "kafka-python"
)

func libraries() []Library { return []Library{Java, Librdkafka, Franz, Sarama, KafkaPython} }

func (l Library) client() foreign.Client {
	if l == Franz {
		return foreign.SteadyClient("franz-go")
	}
	return foreign.SteadyClient(string(l))
}

// Role is the kind of a test's Kafka client: a plain, idempotent or transactional producer, or a consumer with a certain group protocol.
type Role string

// The first three roles are kinds of producers. The remaining roles are consumers, named after their group protocol.
const (
	Plain          Role = "plain"
	Idempotent     Role = "idempotent"
	Transactional  Role = "txn"
	Classic        Role = "classic"
	ClassicStatic  Role = "classic-static"
	Consumer       Role = "consumer"
	ConsumerStatic Role = "consumer-static"
)

// option returns the role's word for [foreign.Actor].
func (r Role) option() string {
	return map[Role]string{
		Plain:          "not-idempotent",
		Idempotent:     "idempotent",
		Transactional:  "transaction",
		Classic:        "timer",
		ClassicStatic:  "static",
		Consumer:       "kip848-timer",
		ConsumerStatic: "kip848-static",
	}[r]
}

// Client describes one Kafka producer or consumer that a test runs, by its library, its role and its topic. The clients of one test must
// differ in library or role.
type Client struct {
	Library Library
	Role    Role
	// Topic is the number of the client's topic. Consumers with the same topic and the same role form one group.
	Topic int
}

func (c Client) name() string { return string(c.Library) + "-" + string(c.Role) }

func (c Client) produces() bool {
	return slices.Contains([]Role{Plain, Idempotent, Transactional}, c.Role)
}

func (c Client) group() string { return string(c.Role) + "-" + strconv.Itoa(c.Topic) }

// Twenty returns ten producers and ten consumers of five topics. The consumers of the first topic share a group.
func Twenty() []Client {
	return slices.Concat(
		[]Client{{Java, Idempotent, 0}, {Sarama, Idempotent, 0}, {Java, Classic, 0}, {Librdkafka, Classic, 0}},
		[]Client{{Java, Transactional, 1}, {Librdkafka, Plain, 1}, {Librdkafka, Consumer, 1}, {Franz, ClassicStatic, 1}},
		[]Client{{Librdkafka, Transactional, 2}, {Franz, Idempotent, 2}, {Java, Consumer, 2}, {Sarama, Classic, 2}},
		[]Client{{Franz, Transactional, 3}, {KafkaPython, Idempotent, 3}, {Java, ClassicStatic, 3}, {Franz, Consumer, 3}},
		[]Client{{Librdkafka, Idempotent, 4}, {Sarama, Plain, 4}, {Java, ConsumerStatic, 4}, {KafkaPython, Classic, 4}},
	)
}

// Others returns clients with the combinations of library and role that Twenty doesn't include.
func Others() []Client {
	return slices.Concat(
		[]Client{{Sarama, Transactional, 0}, {Java, Plain, 0}, {Librdkafka, ClassicStatic, 0}, {Franz, Classic, 0}},
		[]Client{{KafkaPython, Transactional, 1}, {Franz, Plain, 1}, {Librdkafka, ConsumerStatic, 1}, {Sarama, ClassicStatic, 1}},
		[]Client{{KafkaPython, Plain, 2}, {Franz, ConsumerStatic, 2}, {KafkaPython, ClassicStatic, 2}},
	)
}
