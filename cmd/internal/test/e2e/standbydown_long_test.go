//go:build long

//test:part switch

package e2e_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// A front that restarts while the destination is down opens by itself, but never once it has taken part in a switch.
func TestFrontRestartsWhileTheStandbyIsDown(t *testing.T) {
	const topic = "standby"
	t.Setenv("STATE_DIRECTORY", t.TempDir())
	ctx := withTimeout(t, 3*time.Minute)
	src := testkafka.Start(t, testkafka.Options{Name: "primary", Props: steady})
	dst := testkafka.Start(t, testkafka.Options{Name: "standby", Props: steady})
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, kept()))
	l := e2e.Start(t, &binary, e2e.Setup{Older: e2e.BareSource, Source: src, Destination: dst, Include: []string{topic}, Front: true})
	put(ctx, t, l.Front(), topic, 0, "before")
	l.WaitState(ctx, topic, 1, "MIRRORING")

	require.NoError(t, dst.Kill(1))
	l.Restart()
	put(ctx, t, l.Front(), topic, 1, "after a crash")
	l.Stop()
	l.Launch()
	put(ctx, t, l.Front(), topic, 2, "after a restart")
	require.NoError(t, dst.StartBroker(ctx, 1))
	l.Switch(ctx)
	require.Len(t, l.RequireSame(ctx, l.Front(), src.Bootstrap(), topic, 0), 3)

	require.NoError(t, dst.Kill(1))
	l.Kill9()
	l.Spawn(nil)
	until(ctx, t, "the front stays shut and names the way out", func() bool { return strings.Contains(l.Log(), "--to source --lost") })
	_, code := l.TrySwitch(ctx, "--destination-lost")
	require.Zero(t, code)
	put(ctx, t, l.Front(), topic, 3, "on the operator's word")
}
