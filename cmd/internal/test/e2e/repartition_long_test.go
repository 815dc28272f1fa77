//go:build long

//test:part transactions

package e2e_test

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// R9: Streams purges its repartition topic while the mirror of its output lags, and then the source dies. Started again
// at the proxy, it gives every input an output.
func TestStreamsPurgesAheadOfItsOutput(t *testing.T) {
	const in, out, middle, group = "streams-in", "streams-out", "streams-copy-r-repartition", "streams-copy"
	s := newGroupSite(t, "")
	s.ctx = withTimeout(t, 4*time.Minute)
	s.topic(in, 1, 0)
	s.topic(out, 1, 0)
	setup := s.mirror("streams-", "1m")
	setup.Mirror = append(setup.Mirror, "fetch_partition_max_bytes: 16000")
	l := e2e.Start(t, &binary, setup)
	app := startStreams(s.ctx, t, s.setup.Source.Bootstrap(), in, out, "repartition")
	inputs := 0
	feed := func(n int) {
		require.True(t, app.Alive(), "the application has ended")
		for range n {
			s.writer.Produce(s.ctx, &kgo.Record{Topic: in, Value: []byte(strconv.Itoa(inputs))}, nil)
			inputs++
		}
		require.NoError(t, s.writer.Flush(s.ctx))
		time.Sleep(50 * time.Millisecond)
	}
	proxy := kadm.NewClient(groupClient(t, l.CopyAddr()))
	start := func(adm *kadm.Client) int64 {
		starts, _ := adm.ListStartOffsets(s.ctx, middle) // the topic comes with the application
		return starts[middle][0].Offset
	}
	feed(10)
	for start(proxy) <= 0 {
		require.NoError(t, s.ctx.Err(), "the log start does not follow")
		feed(1)
		time.Sleep(500 * time.Millisecond)
	}

	s.relay.OnRequest(func(key int16, _ []byte) bool {
		if key == int16(kmsg.Fetch) {
			time.Sleep(200 * time.Millisecond) // a fetch brings one output, and many inputs
		}
		return true
	})
	for from := start(s.there); start(s.there) < from+600; {
		require.NoError(t, s.ctx.Err(), "the application does not purge")
		feed(5)
	}
	purged := start(s.there)
	l.WaitPosition(s.ctx, in, 0, int64(inputs))
	require.NoError(t, s.setup.Source.Kill(1))
	require.NoError(t, app.Kill())
	l.FailOver(s.ctx, e2e.Standby)
	held, _ := committedOffset(s.ctx, t, l.Bootstrap(), group, middle)
	require.Less(t, held, purged, "the output has not lagged")
	require.LessOrEqual(t, start(proxy), held)

	startStreams(s.ctx, t, l.Bootstrap(), in, out, "repartition")
	seen, outputs := map[string]bool{}, 0
	require.NoError(t, await.Poll{Every: 2 * time.Second}.For(s.ctx, func(context.Context) error {
		all := values(s.ctx, t, l.Bootstrap(), out, oracle.ReadCommitted)
		for _, v := range all {
			seen[strings.TrimSpace(v)] = true
		}
		outputs = len(all)
		return await.Unless(len(seen) >= inputs, "%d of %d inputs have an output", len(seen), inputs)
	}))
	t.Logf("the group was held at %d and the source purged up to %d; %d inputs gave %d outputs", held, purged, inputs, outputs)
}
