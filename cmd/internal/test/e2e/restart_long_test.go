//go:build long

//test:part instances

package e2e_test

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// heartbeat finds the longest time between two events.
type heartbeat struct {
	mu      sync.Mutex
	last    time.Time
	longest time.Duration
	count   atomic.Int64
}

func (h *heartbeat) beat() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.last.IsZero() {
		h.longest = max(h.longest, time.Since(h.last))
	}
	h.last = time.Now()
	h.count.Add(1)
}

// pause waits until events flow, and returns the longest gap since the last call.
func (h *heartbeat) pause(t *testing.T) time.Duration {
	t.Helper()
	want := h.count.Load() + 20
	require.Eventually(t, func() bool { return h.count.Load() > want }, 3*time.Minute, 10*time.Millisecond)
	h.mu.Lock()
	defer h.mu.Unlock()
	d := h.longest
	h.longest = 0
	return d.Round(time.Millisecond)
}

// steadyClients are franz-go clients with default settings that run until the test ends.
type steadyClients struct {
	t       *testing.T
	wg      sync.WaitGroup
	refused atomic.Int64
}

func (s *steadyClients) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := (&net.Dialer{}).DialContext(ctx, network, addr)
	if errors.Is(err, syscall.ECONNREFUSED) {
		s.refused.Add(1)
	}
	return c, err
}

func (s *steadyClients) repeat(f func(ctx context.Context)) {
	s.wg.Go(func() {
		for ctx := s.t.Context(); ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
			f(ctx)
		}
	})
}

func (s *steadyClients) client(addr string, opts ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(addr), kgo.Dialer(s.dial))...)
	require.NoError(s.t, err)
	s.t.Cleanup(cl.Close)
	return cl
}

func (s *steadyClients) produce(addr, topic string) *heartbeat {
	cl, h := s.client(addr), &heartbeat{}
	s.repeat(func(ctx context.Context) {
		err := cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: strconv.AppendInt(nil, h.count.Load(), 10)}).FirstErr()
		if ctx.Err() == nil && assert.NoError(s.t, err) {
			h.beat()
		}
	})
	return h
}

// consume wants each record of produce once and in order.
func (s *steadyClients) consume(addr, topic string) *heartbeat {
	cl := s.client(addr, kgo.ConsumeTopics(topic))
	h := &heartbeat{}
	next := 0
	s.repeat(func(ctx context.Context) {
		records := cl.PollFetches(ctx).Records()
		for _, r := range records {
			assert.Equal(s.t, strconv.Itoa(next), string(r.Value))
			assert.EqualValues(s.t, next, r.Offset)
			next++
		}
		if len(records) > 0 {
			h.beat()
		}
	})
	return h
}

// knock opens one connection after another and waits for a response on each.
func (s *steadyClients) knock(addr string) *heartbeat {
	h := &heartbeat{}
	s.repeat(func(ctx context.Context) {
		c, err := s.dial(ctx, "tcp", addr)
		if err != nil {
			return
		}
		defer func() { _ = c.Close() }()
		defer context.AfterFunc(ctx, func() { _ = c.Close() })()
		_, _ = c.Write([]byte{0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0}) // ApiVersions v0
		if _, err := c.Read(make([]byte, 4096)); err == nil {
			h.beat()
		}
	})
	return h
}

// A clean restart loses and doubles nothing, and refuses no connection if the sockets are passed on. With -v the test
// prints how long clients stood still; LOCKSTEP_RESTARTS sets the number of restarts of each kind.
func TestCleanRestart(t *testing.T) {
	rounds, _ := strconv.Atoi(os.Getenv("LOCKSTEP_RESTARTS"))
	rounds = max(rounds, 2)
	src, dst := sharedSource(t), destination(t, 1)
	handover := filepath.Join(t.TempDir(), "h")
	for _, how := range []string{"handover", "activation", "unaided"} {
		t.Run(how, func(t *testing.T) {
			ctx := withTimeout(t, 3*time.Minute)
			mirrored := "restart-" + how
			ordinary := "ordinary-" + how
			quiet := "quiet-" + how
			require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), mirrored, 1, nil))
			require.NoError(t, content.CreateTopic(ctx, dst.Bootstrap(), ordinary, 1, nil))
			require.NoError(t, content.CreateTopic(ctx, dst.Bootstrap(), quiet, 1, nil))
			l := e2e.Prepare(t, &binary, e2e.Setup{Ahead: true, Source: src, Destination: dst, Include: []string{"restart-.*"}})
			var sockets []*os.File
			if how == "activation" {
				sockets = l.BindSockets()
			}
			l.Spawn(sockets, "--handover", handover)
			l.WaitReady()
			l.WaitState(ctx, mirrored, 1, "MIRRORING")
			if how == "handover" { // the ledgers keep that for the other two
				l.MoveAhead(ctx)
			}

			s := &steadyClients{t: t}
			t.Cleanup(s.wg.Wait)
			s.produce(src.Bootstrap(), mirrored)
			s.consume(l.Bootstrap(), quiet) // always in a long poll
			names := []string{"new connection", "producer", "consumer", "consumer of a mirror topic"}
			beats := []*heartbeat{
				s.knock(l.BrokerAddr(1)), s.produce(l.Bootstrap(), ordinary),
				s.consume(l.Bootstrap(), ordinary), s.consume(l.Bootstrap(), mirrored),
			}
			pauses := make([][]time.Duration, len(beats))
			for _, h := range beats {
				h.pause(t)
			}
			for range rounds {
				if rounds > 2 { // franz-go waits longer when its last metadata is less than 5 s old
					time.Sleep(5 * time.Second)
				}
				old := l.Process()
				if how != "handover" {
					l.Stop()
				}
				l.Spawn(sockets, "--handover", handover)
				require.Eventually(t, func() bool { return !old.Alive() }, 3*time.Minute, 10*time.Millisecond)
				require.NoError(t, old.Err())
				for i, h := range beats {
					pauses[i] = append(pauses[i], h.pause(t))
				}
			}
			for i, p := range pauses {
				slices.Sort(p)
				t.Logf("%s, %s: median pause %v of %v", how, names[i], p[len(p)/2], p)
			}
			t.Logf("%s: %d connections refused", how, s.refused.Load())
			if how != "unaided" {
				require.Zero(t, s.refused.Load())
			}
		})
	}
}
