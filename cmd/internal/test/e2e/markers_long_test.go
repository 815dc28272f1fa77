//go:build long

//test:part switch

package e2e_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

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
		require.Len(t, l.RequireSame(ctx, l.CopyAddr(), l.Front(), topic, 0), int(want/2))
		require.Equal(t, want, end(ctx, t, l.Front(), topic))
	}
}
