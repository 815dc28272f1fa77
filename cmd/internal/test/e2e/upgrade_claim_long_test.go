//go:build long

//test:part versions

package e2e_test

import (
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

// firstClaim is the commit that first stored a switch's state with claim and unfenced.
const firstClaim = "82ef4e8a"

// TestUpgradeAfterAClaim has that commit and today's code each open what the other's --lost has stored.
func TestUpgradeAfterAClaim(t *testing.T) {
	const topic = "orders"
	ctx := withTimeout(t, 5*time.Minute)
	primary := testkafka.Start(t, testkafka.Options{Name: "primary", Props: steady})
	standby := testkafka.Start(t, testkafka.Options{Name: "standby", Props: steady})
	setup := e2e.Setup{Config: func(bootstrap string) string {
		_, port, _ := net.SplitHostPort(bootstrap)
		first, _ := strconv.Atoi(port)
		return fmt.Sprintf(`listeners: [{address: %q, broker_ports: %d-%d}]
clusters: [{name: primary, bootstrap: %q}, {name: standby, bootstrap: %q}]
mirrors: [{name: dc1, topics: {include: [%s]}, metadata_refresh: 1s}]
`, bootstrap, first+2, first+15, primary.Bootstrap(), standby.Bootstrap(), topic)
	}}
	old := e2e.Prepare(t, e2e.BinaryAt(t, firstClaim), setup)
	today := e2e.Prepare(t, &binary, setup)
	says := func(l *e2e.Lockstep, text string, args ...string) {
		until(ctx, t, fmt.Sprint(args, " says ", text), func() bool {
			said, _ := l.CLI(ctx, args...)
			return strings.Contains(said, text)
		})
	}
	shows := func(l *e2e.Lockstep, want ...string) {
		var values []string
		for _, r := range recordsAt(ctx, t, l.Bootstrap(), topic) {
			values = append(values, string(r.Value))
		}
		require.Equal(t, want, values)
	}

	require.NoError(t, content.CreateTopic(ctx, primary.Bootstrap(), topic, 1, kept()))
	put(ctx, t, primary.Bootstrap(), topic, 0, "shared")
	old.Launch()
	until(ctx, t, "the standby has the record", func() bool {
		records, err := oracle.Dump(ctx, standby.Bootstrap(), topic, 0, oracle.ReadCommitted)
		return err == nil && len(records) == 1
	})
	says(old, "Ready to switch: yes", "switch", "--to", "standby", "--check")
	old.Verb(ctx, nil, "switch", "--to", "standby", "--lost", "--max-pause", "60s")
	put(ctx, t, primary.Bootstrap(), topic, 1, "stranded")
	put(ctx, t, old.Bootstrap(), topic, 1, "on the standby")
	old.Stop()

	today.Launch()
	shows(today, "shared", "on the standby")
	says(today, "lockstep failback --all", "status")
	require.Contains(t, log(ctx, t, primary.Bootstrap(), topic), "stranded", "nothing is cut without consent")
	today.Verb(ctx, nil, "failback", "--all")
	says(today, "1 diverged record", "diverged", "list")
	says(today, "Ready to switch: yes", "switch", "--to", "primary", "--check")
	today.Verb(ctx, nil, "switch", "--to", "primary", "--lost", "--max-pause", "60s")
	put(ctx, t, today.Bootstrap(), topic, 2, "on the primary")
	today.Stop()

	old.Launch()
	shows(old, "shared", "on the standby", "on the primary")
	old.Stop()

	// A release can't read the declaration that a cluster is lost, so its front shows neither cluster.
	release := e2e.Prepare(t, e2e.BinaryAt(t, e2e.Release03), e2e.Setup{
		Older:       e2e.EarlierRelease,
		Source:      primary,
		Destination: standby,
		Include:     []string{topic},
		Front:       true,
	})
	release.Launch()
	_, err := oracle.VisibleEnd(withTimeout(t, 10*time.Second), release.Front(), topic, 0)
	require.Error(t, err)
}
