//go:build long

//test:part versions

package e2e_test

import (
	"encoding/json"
	"fmt"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// firstArchive is the first commit that stored hidden copies and archives in their present formats. It also writes the notes of 97840645.
const firstArchive = "4cfad8c7"

// TestUpgradeWithDeletedTopics has today's code open a hidden copy and an archive that firstArchive has stored.
func TestUpgradeWithDeletedTopics(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	primary := testkafka.Start(t, testkafka.Options{Name: "primary", Props: steady})
	standby := testkafka.Start(t, testkafka.Options{Name: "standby", Props: steady})
	setup := e2e.Setup{Config: func(bootstrap string) string {
		_, port, _ := net.SplitHostPort(bootstrap)
		first, _ := strconv.Atoi(port)
		return fmt.Sprintf(`listeners: [{address: %q, broker_ports: %d-%d}]
clusters: [{name: primary, bootstrap: %q}, {name: standby, bootstrap: %q}]
mirrors: [{name: dc1, topics: {include: [".*"], undo_for: 7d}, metadata_refresh: 1s}]
`, bootstrap, first+2, first+15, primary.Bootstrap(), standby.Bootstrap())
	}}
	old := e2e.Prepare(t, e2e.BinaryAt(t, firstArchive), setup)
	today := e2e.Prepare(t, &binary, setup)
	create := func(topic, value string) {
		require.NoError(t, content.CreateTopic(ctx, primary.Bootstrap(), topic, 1, kept()))
		put(ctx, t, primary.Bootstrap(), topic, 0, value)
		until(ctx, t, "the standby has "+value, func() bool {
			records, err := oracle.Dump(ctx, standby.Bootstrap(), topic, 0, oracle.ReadCommitted)
			return err == nil && len(records) == 1 && string(records[0].Value) == value
		})
	}
	remove := func(l *e2e.Lockstep, topic string) {
		_, err := adminAt(t, l.Bootstrap()).DeleteTopic(ctx, topic)
		require.NoError(t, err)
		until(ctx, t, topic+" is among the deleted topics", func() bool {
			said, _ := l.CLI(ctx, "diverged", "list", "--deleted")
			return strings.Contains(said, topic)
		})
	}
	exported := func(l *e2e.Lockstep) (values []string) {
		said, code := l.CLI(ctx, "diverged", "export", "--deleted", "--all")
		require.Zero(t, code)
		for line := range strings.Lines(said) {
			var record struct{ Value []byte }
			require.NoError(t, json.Unmarshal([]byte(line), &record))
			values = append(values, string(record.Value))
		}
		return values
	}

	old.Launch()
	create("lasting", "a lasting record")
	create("hidden", "in a hidden copy")
	create("reused", "in an archive")
	remove(old, "hidden")
	remove(old, "reused")
	create("reused", "in the new topic")
	old.Stop()

	today.Launch()
	want := []string{"in a hidden copy", "in an archive"}
	require.ElementsMatch(t, want, exported(today))
	create("hidden", "in another new topic")
	today.Verb(ctx, nil, "switch", "--to", "standby", "--max-pause", "60s")
	require.Equal(t, "in the new topic", string(recordsAt(ctx, t, today.Bootstrap(), "reused")[0].Value))
	today.Stop()

	require.ElementsMatch(t, want, exported(old), "today's code has archived the hidden copy")
}
