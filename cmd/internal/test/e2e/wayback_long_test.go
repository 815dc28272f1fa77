//go:build long

package e2e_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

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
	b.Mirrors("dc1", a.Cluster.Bootstrap(), []string{include})
	peer, code := b.CLI(ctx, "peer", "--mirror", "dc1", "--address", a.Bootstrap())
	require.Zero(t, code)
	a.WriteConfig()
	a.EditFile(func(string) string { return peer })
	b.ReplaceConfig(a.Cluster.Bootstrap()+"]", a.Bootstrap()+"]\n    "+a.SourceAdmin())
	a.Launch()
	b.Up()
	return a, b
}

// commitOne writes one record in a transaction of its own, so that the partition ends in a marker.
func commitOne(ctx context.Context, t *testing.T, bootstrap, topic string) {
	t.Helper()
	cl := franzAt(t, bootstrap, kgo.TransactionalID("one-"+topic))
	defer cl.Close()
	require.NoError(t, cl.BeginTransaction())
	require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("x")}).FirstErr())
	require.NoError(t, cl.EndTransaction(ctx, kgo.TryCommit))
}

// Partitions that end in a marker and get no further record don't hold a switch up, in either direction.
func TestSwitchWithIdleMarkers(t *testing.T) {
	ctx := withTimeout(t, time.Minute)
	topics := []string{"marker-1", "marker-2", "marker-3"}
	src, dst := sharedSource(t), sharedDestination(t)
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: topics})
	for _, topic := range topics {
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
		l.WaitState(ctx, topic, 1, "MIRRORING")
	}
	for i, before := range []string{"marker-1", "", "marker-2", "marker-3", "", "marker-1"} {
		if before != "" {
			commitOne(ctx, t, l.Front(), before)
		}
		require.Contains(t, l.Switch(ctx, "--to", []string{e2e.Standby, e2e.Primary}[i%2]), "Nothing is missing")
	}
	for topic, want := range map[string]int64{"marker-1": 4, "marker-2": 2, "marker-3": 2} {
		require.Len(t, l.Same(ctx, l.Copy(), l.Front(), topic, 0), int(want/2))
		require.Equal(t, want, end(ctx, t, l.Front(), topic))
	}
}

// A start says beforehand what it would cut. After an outage, it also works beside a topic that is new.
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
	require.Equal(t, []control.Cut{{Topic: old, From: 1, Offsets: 1}}, preview.Cuts)
	out, code := a.CLI(ctx, "switch", "--mirror", "dc1", "--source-lost")
	require.Equal(t, 1, code)
	require.Contains(t, out, "both clusters would take writes")
	until(ctx, t, "the peer's verdict advises the start", func() bool {
		out, _ := a.CLI(ctx, "status")
		return strings.Contains(out, "lockstep failback --mirror dc1 --all")
	})

	out, code = a.CLI(ctx, "start", "--mirror", "dc1", "--all")
	require.Zero(t, code)
	require.Contains(t, out, "1 offset that the source does not have was cut")
	b.Switch(ctx, "--back")
	require.Len(t, b.Same(ctx, b.Bootstrap(), a.Bootstrap(), old, 0), 2)
	require.Len(t, b.Same(ctx, b.Bootstrap(), a.Bootstrap(), fresh, 0), 1)
}
