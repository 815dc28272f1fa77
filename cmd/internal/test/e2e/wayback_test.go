//go:build stories

package e2e_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// twoSites starts a Lockstep in front of each of two new clusters. The front is at b, and shows a's cluster first.
// a runs with the file that `lockstep peer` prints.
func twoSites(ctx context.Context, t *testing.T, include string, topics ...string) (a, b *e2e.Side) {
	t.Helper()
	side := func(name string) *e2e.Side {
		return e2e.NewSide(t, &binary, e2e.TwoInstallations, name, testkafka.Start(t, testkafka.Options{Name: name, Props: steady}))
	}
	a, b = side("a"), side("b")
	for _, topic := range topics {
		require.NoError(t, content.CreateTopic(ctx, a.Cluster.Bootstrap(), topic, 1, kept()))
	}
	b.AddFront("dc1")
	b.AddMirror("dc1", a.Cluster.Bootstrap(), []string{include})
	peer, code := b.CLI(ctx, "peer", "--mirror", "dc1", "--address", a.Bootstrap())
	require.Zero(t, code)
	a.WriteConfig()
	a.EditFile(func(string) string { return peer })
	b.ReplaceConfig(a.Cluster.Bootstrap()+"]", a.Bootstrap()+"]\n    "+a.SourceAdmin())
	a.Launch()
	b.Up()
	return a, b
}

// A failback says beforehand which records it would hide. After an outage, it also works beside a topic that is new.
func TestWayBackAfterAnOutage(t *testing.T) {
	const old, fresh = "outage-old", "outage-new"
	ctx := withTimeout(t, time.Minute)
	a, b := twoSites(ctx, t, "outage-.*", old)
	put(ctx, t, a.Bootstrap(), old, 0, "first")
	b.WaitState(ctx, old, 1, "MIRRORING")
	b.Switch(ctx)
	b.Switch(ctx, "--back")
	b.WaitState(ctx, old, 1, "MIRRORING")

	b.Verb(ctx, nil, "pause", "--all")
	put(ctx, t, b.Front(), old, 1, "never mirrored")
	a.Stop()
	b.Switch(ctx, "--source-lost")
	put(ctx, t, b.Front(), old, 1, "in the outage")
	require.NoError(t, content.CreateTopic(ctx, b.Front(), fresh, 1, kept()))
	put(ctx, t, b.Front(), fresh, 0, "in the outage")
	a.Launch()
	a.WaitState(ctx, fresh, 1, "MIRRORING")

	var preview control.Preview
	until(ctx, t, "the peer has heard the decision", func() bool {
		_, code := a.CLI(ctx, "start", "--mirror", "dc1", "--all", "--dry-run")
		return code == 0
	})
	a.Verb(ctx, &preview, "start", "--mirror", "dc1", "--all", "--dry-run")
	require.Equal(t, []control.Truncation{{Topic: old, From: 1, Offsets: 1}}, preview.Truncations)
	out, code := a.CLI(ctx, "switch", "--mirror", "dc1", "--source-lost")
	require.Equal(t, 1, code)
	require.Contains(t, out, "both clusters would take writes")
	until(ctx, t, "the peer's verdict advises the start", func() bool {
		out, _ := a.CLI(ctx, "status")
		return strings.Contains(out, "lockstep failback --mirror dc1 --all")
	})

	out, code = a.CLI(ctx, "start", "--mirror", "dc1", "--all")
	require.Zero(t, code)
	require.Contains(t, out, "1 offset that the source does not have was hidden")
	b.Switch(ctx, "--back")
	require.Len(t, b.RequireSame(ctx, b.Bootstrap(), a.Bootstrap(), old, 0), 2)
	require.Len(t, b.RequireSame(ctx, b.Bootstrap(), a.Bootstrap(), fresh, 0), 1)
}
