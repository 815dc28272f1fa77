// Package testkafka runs real Apache Kafka brokers on 127.0.0.1 for tests, the demo and the benchmarks.
//
// Maven fetches the jars into a cache folder, once per machine and Kafka version. Tests call Start, and programs call Up. If Java or Maven
// is missing, Start skips the test with a warning, or fails it if CI=true. Every broker is a child of this process and dies with it, even
// if this process is killed.
package testkafka

import (
	"fmt"
	"time"
)

// DefaultVersion is the Kafka version that clusters run when Options.Version is empty.
const DefaultVersion = "4.3.1"

// NewestVersion is the newest Kafka version that is tested, both as source and as destination.
const NewestVersion = "4.4.0"

// ControllerID is the node id of the separate controller that clusters with more than one broker have. In a cluster with one broker, that
// broker (id 1) is also the controller.
const ControllerID = 1000

// Options describe a real Kafka cluster that a test starts on 127.0.0.1. The zero value is one broker of DefaultVersion.
type Options struct {
	// Name appears in logs and folder names. Default "kafka".
	Name string
	// Brokers is the number of brokers, with ids 1…Brokers. Default 1.
	Brokers int
	// Version is the Kafka version. Versions from 3.3 on run with KRaft, and older versions with ZooKeeper (2.1.1 and 2.8.2 are tested).
	// Default DefaultVersion.
	Version string
	// Props are added to every node's server.properties, and override this package's settings.
	Props map[string]string
	// Listeners are additional listeners, each with its own advertised address. Tests use them for TLS, for SASL, and for relays in front
	// of a broker.
	Listeners []Listener
	// LogRoot is a folder for the nodes' partition logs (see the function LogRoot). If it is empty, the logs are kept with the cluster's
	// other files.
	LogRoot string
	// Heap is the maximum heap of each JVM, in the syntax of -Xmx. Default "300m".
	Heap string
	// JVMArgs are appended to this package's JVM flags, and so override them.
	JVMArgs []string
	// Classes is a folder of compiled Java classes that the brokers can load, such as policies.
	Classes string
	// LogLevel is the brokers' log level, from "trace" to "error". Default "warn". Brokers log truncations at "info".
	LogLevel string
	// StartTimeout is how long a node may take to start. The default of 90 s is enough for two cores under load.
	StartTimeout time.Duration
	// Logf, if set, receives messages about the cluster's progress. Start sets it to t.Logf by default.
	Logf func(format string, args ...any)
}

// Listener describes an additional listener of a test's real Kafka broker, for example for TLS or SASL. The broker's default listener is
// plaintext.
type Listener struct {
	Name   string // in upper case, and neither PLAINTEXT nor CONTROLLER
	Broker int    // the id of the broker that has the listener; default 1
	// Protocol is PLAINTEXT (the default), SSL, SASL_PLAINTEXT or SASL_SSL. The protocol's settings belong in Options.Props.
	Protocol   string
	Listen     string // host:port
	Advertised string // the host:port that is advertised to this listener's clients
}

func (o Options) withDefaults() (Options, error) {
	if o.Name == "" {
		o.Name = "kafka"
	}
	if o.Brokers == 0 {
		o.Brokers = 1
	}
	if o.Brokers < 1 || o.Brokers > portBlock-1 {
		return o, fmt.Errorf("testkafka: %d brokers: between 1 and %d are possible", o.Brokers, portBlock-1)
	}
	if o.Version == "" {
		o.Version = DefaultVersion
	}
	if o.Heap == "" {
		o.Heap = "300m"
	}
	if o.LogLevel == "" {
		o.LogLevel = "warn"
	}
	if o.StartTimeout == 0 {
		o.StartTimeout = 90 * time.Second
	}
	if o.Logf == nil {
		o.Logf = func(string, ...any) {}
	}
	return o, nil
}

// commonProps returns settings that make a node small, and quick to detect a dead broker. Settings that affect the responses to clients
// keep Kafka's defaults. A test that needs other settings puts them in Options.Props, with a comment that gives the reason.
func commonProps() map[string]string {
	return map[string]string{
		// A killed broker loses its partitions, and may register again, after 2 s instead of 9 s. A silent follower also leaves the ISR
		// after 2 s.
		"broker.session.timeout.ms": "2000", "broker.heartbeat.interval.ms": "300",
		"controller.quorum.election.timeout.ms": "200", "controller.quorum.fetch.timeout.ms": "2000",
		"controller.quorum.election.backoff.max.ms": "100",
		"replica.lag.time.max.ms":                   "2000", "replica.fetch.wait.max.ms": "100", "replica.fetch.backoff.ms": "100",
		"controlled.shutdown.retry.backoff.ms": "200",

		// The coordinators' topics must work with a single broker.
		"offsets.topic.num.partitions": "4", "transaction.state.log.num.partitions": "4",
		"transaction.state.log.min.isr": "1", "share.coordinator.state.topic.min.isr": "1",
		"share.coordinator.state.topic.num.partitions": "4",

		// Several nodes share two cores.
		"num.network.threads": "2", "num.io.threads": "3", "background.threads": "2",
		"num.recovery.threads.per.data.dir": "1", "log.cleaner.dedupe.buffer.size": "4194304",

		// The log cleaner runs often enough to compact a topic during a test.
		"log.cleaner.backoff.ms": "200",
	}
}
