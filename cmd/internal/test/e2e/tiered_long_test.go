//go:build long

//test:part brokers

package e2e_test

import (
	"context"
	"maps"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// tieredCluster starts a broker whose remote storage is LocalTieredStorage, from Kafka's own test jar.
func tieredCluster(ctx context.Context, t *testing.T, name string, more map[string]string) *testkafka.Cluster {
	t.Helper()
	const jar = "org.apache.kafka:kafka-storage:" + testkafka.DefaultVersion + ":jar:test"
	plugin, err := testkafka.Once(ctx, "tiered-storage", jar, func(ctx context.Context, dir string) error {
		return testkafka.Run(ctx, dir, "mvn", "-q", "-B", "dependency:copy", "-Dartifact="+jar, "-DoutputDirectory="+dir)
	})
	require.NoError(t, err)
	props := map[string]string{
		"remote.log.storage.system.enable":          "true",
		"remote.log.storage.manager.class.name":     "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
		"remote.log.storage.manager.class.path":     filepath.Join(plugin, "*"),
		"remote.log.metadata.manager.listener.name": "PLAINTEXT",
		"rsm.config.dir":                            t.TempDir(),

		"rlmm.config.remote.log.metadata.topic.replication.factor": "1",
		"rlmm.config.remote.log.metadata.topic.min.isr":            "1",
		"rlmm.config.remote.log.metadata.topic.num.partitions":     "1",

		"remote.log.manager.task.interval.ms": "200", "log.retention.check.interval.ms": "200", "log.initial.task.delay.ms": "0",
	}
	maps.Copy(props, more)
	return testkafka.Start(t, testkafka.Options{Name: name, Props: props})
}

// awaitRemote waits until a topic's first partition has its records below an offset only in remote storage.
func awaitRemote(ctx context.Context, t *testing.T, c *testkafka.Cluster, topic string, offset int64) {
	t.Helper()
	adm := kadm.NewClient(franzAt(t, c.Bootstrap()))
	require.Eventually(t, func() bool {
		listed, _ := adm.ListLocalLogStartOffsets(ctx, topic)
		return listed[topic][0].Offset == offset
	}, 2*time.Minute, 200*time.Millisecond, "the records leave the local log")
}

// A destination without tiered storage gets the records and says where they lie. One with it keeps them off its disks.
func TestATieredSource(t *testing.T) {
	const topic = "tiered"
	ctx := withTimeout(t, 2*time.Minute)
	src := tieredCluster(ctx, t, "source", nil)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, map[string]string{
		"remote.storage.enable": "true",
		"local.retention.ms":    "1",
		"retention.ms":          "-1",
	}))
	for range 20 {
		appendBatch(ctx, t, src.Bootstrap(), topic, "k="+strings.Repeat("v", 100_000))
	}
	awaitRemote(ctx, t, src, topic, 20)
	copyInto := func(t *testing.T, dst *testkafka.Cluster) (checked, switching, status string) {
		l := e2e.Prepare(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}})
		checked, code := l.CLI(ctx, "check")
		require.Zero(t, code, checked)
		all, _ := l.CLI(ctx, "check", "--json")
		l.Launch()
		l.WaitCaughtUp(ctx, topic, 1)
		l.WaitSwitchable(ctx, "--to", e2e.Standby)
		switching, _ = l.TrySwitch(ctx, "--to", e2e.Standby, "--check")
		status, _ = l.CLI(ctx, "describe", "--topic", topic)
		return checked + all, switching, status
	}
	t.Run("plain", func(t *testing.T) {
		checked, switching, status := copyInto(t, destination(t, 1))
		require.Contains(t, checked, "needs about 2 MB, of which cluster primary keeps about 2 MB in remote storage")
		for _, said := range []string{checked, switching} {
			require.Contains(t, said,
				"disks get all that cluster primary keeps in tiered storage for 1 topic (tiered), because it refuses remote.storage.enable")
		}
		require.Contains(t, status, "lands on the brokers' disks")
	})
	t.Run("tiered", func(t *testing.T) {
		dst := tieredCluster(ctx, t, "destination", nil)
		checked, switching, _ := copyInto(t, dst)
		require.Contains(t, checked, "about 2 MB more go to its remote storage")
		require.NotContains(t, switching, "tiered storage")
		awaitRemote(ctx, t, dst, topic, 20)
	})
}
