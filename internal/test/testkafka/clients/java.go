package clients

import (
	"context"
	_ "embed"
	"fmt"
	"strconv"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

//go:embed java/Client.java
var javaSource []byte

// Java runs one command of java/Client.java, which uses kafka-clients of testkafka.DefaultVersion.
func Java(ctx context.Context, args ...string) (Result, error) {
	return javaEach(ctx, Read{}.each, args...)
}

func javaEach(ctx context.Context, each func(oracle.Rec) bool, args ...string) (Result, error) {
	tmp, remove, err := testkafka.Scratch("lockstep-java")
	if err != nil {
		return Result{}, err
	}
	defer remove()
	a, err := JavaProgram(ctx, tmp, "Client", javaSource)
	if err != nil {
		return Result{}, err
	}
	return runClient(ctx, each, append(a, args...))
}

// JavaRead reads with a Java consumer.
func JavaRead(ctx context.Context, r Read) (Result, error) { return javaEach(ctx, r.each, r.args()...) }

// JavaOffsets uses Java's Admin client to list every kind of offset of a topic's first partitions, at both isolation levels. In each
// returned line, Spec is earliest, latest, max-timestamp, earliest-local, latest-tiered, earliest-pending-upload or a timestamp.
func JavaOffsets(ctx context.Context, bootstrap, topic string, partitions int, timestamps ...int64) ([]Meta, error) {
	ts := ""
	for _, t := range timestamps {
		ts += fmt.Sprintf("%d,", t)
	}
	r, err := Java(ctx, "offsets", "bootstrap="+bootstrap, "topic="+topic, "partitions="+strconv.Itoa(partitions), "timestamps="+ts)
	return r.Meta, err
}

// JavaProduce writes n records with the values value0, value1 and so on to a partition, and returns a "produced" line for each record. The
// optional arguments in more are key=, value=, pace=MS for the time between two records, and x.SETTING= for a setting of the producer.
func JavaProduce(ctx context.Context, bootstrap, topic string, partition int32, n int, more ...string) ([]Meta, error) {
	r, err := Java(ctx, append([]string{
		"produce", "bootstrap=" + bootstrap, "topic=" + topic, fmt.Sprintf("partition=%d", partition), fmt.Sprintf("n=%d", n),
	}, more...)...)
	return r.Meta, err
}

// JavaTool runs a main class of Kafka's command-line tools and returns what it printed.
func JavaTool(ctx context.Context, class string, args ...string) (string, error) {
	tmp, remove, err := testkafka.Scratch("lockstep-java")
	if err != nil {
		return "", err
	}
	defer remove()
	a, err := testkafka.Java(ctx, testkafka.DefaultVersion, tmp)
	if err != nil {
		return "", err
	}
	var stderr strings.Builder
	cmd := testkafka.Command(ctx, "java", append(append(a, class), args...)...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("clients: java: %w: %s", err, testkafka.Tail(stderr.String(), 25))
	}
	return string(out), err
}
