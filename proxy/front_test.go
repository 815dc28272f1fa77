package proxy

import (
	"context"
	"encoding/binary"
	"log/slog"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// slowBroker responds with its name. It takes a request with the correlation id slow only after release.
type slowBroker struct {
	addr    string
	release func()
	mu      sync.Mutex
	got     map[int32][]byte // bodies by correlation id
}

const slow = 99

func newSlowBroker(t testing.TB, name string) *slowBroker {
	released := make(chan struct{})
	b := &slowBroker{got: map[int32][]byte{}, release: sync.OnceFunc(func() { close(released) })}
	b.addr = scriptedBroker(t, serveFrames(func(h protocol.RequestHeader, frame []byte) []byte {
		b.mu.Lock()
		b.got[h.CorrelationID] = frame[h.HeaderLen:]
		b.mu.Unlock()
		if h.CorrelationID == slow {
			<-released
		}
		if sumAnswer(h, frame) == nil {
			return nil
		}
		return []byte(name)
	}))
	t.Cleanup(b.release)
	return b
}

func (b *slowBroker) body(corr int32) []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.got[corr]
}

// frontRig is a front between two slowBrokers. A front has many short timers, so most of its tests run in a bubble.
type frontRig struct {
	*Front
	t        testing.TB
	src, dst *slowBroker
	log      syncBuffer
}

func shutFront(t testing.TB) *frontRig {
	r := &frontRig{t: t, src: newSlowBroker(t, "source"), dst: newSlowBroker(t, "destination")}
	r.Front = testProxy(t, "", func(o *Options) {
		o.Listeners[0].Cutover, o.Logger = "m", slog.New(slog.NewTextHandler(&r.log, nil))
		o.Bootstrap = []string{r.dst.addr}
		o.Sources = map[string]Source{"m": {Bootstrap: []string{r.src.addr}, ClientOptions: noOwnClient()}}
		o.Dial = nil
		o.ClientOptions = noOwnClient()
		o.Needs = &needs.Table{}
	}).Front("m")
	return r
}

func openFront(t testing.TB) (*frontRig, *rawClient) {
	r := shutFront(t)
	r.Open(epoch.SideSource, 0)
	return r, r.client("source")
}

// client returns a connection on which the named broker has responded.
func (r *frontRig) client(broker string) *rawClient {
	c := dialRaw(r.t, r.p)
	c.send(request(keyHeartbeat, 0, 1, nil, nil))
	c.hears(1, broker)
	return c
}

func (c *rawClient) hears(corr int32, from string) {
	c.t.Helper()
	got, body := c.answer()
	require.Equal(c.t, corr, got)
	require.Equal(c.t, from, string(body))
}

func (r *frontRig) sendSlow(c *rawClient, frame []byte) {
	c.send(frame)
	eventually(r.t, "the broker has the request", func() bool { return r.src.body(slow) != nil })
}

func (r *frontRig) fence() {
	ctx, cancel := context.WithTimeout(r.t.Context(), testPatience)
	defer cancel()
	require.NoError(r.t, r.Fence(ctx))
}

func (r *frontRig) fenceFails() {
	ctx, cancel := context.WithTimeout(r.t.Context(), 100*time.Millisecond)
	defer cancel()
	require.ErrorContains(r.t, r.Fence(ctx), "the source has not answered")
}

func (r *frontRig) holds() {
	eventually(r.t, "a request waits", func() bool { return r.Seen().LongestWait > 0 })
}

func produceFrame(corr int32, acks int16) []byte {
	return request(protocol.KeyProduce, 3, corr, nil, (&kmsg.ProduceRequest{Version: 3, Acks: acks}).AppendTo(nil))
}

func fetchFrame(corr int32) []byte {
	return request(protocol.KeyFetch, 11, corr, nil, (&kmsg.FetchRequest{Version: 11, MaxWaitMillis: 500}).AppendTo(nil))
}

func TestFrontStartsShutW12(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := shutFront(t)
		require.Nil(t, r.p.Front("other"))
		c := dialRaw(t, r.p)
		c.send(produceFrame(2, 1))
		r.holds()
		r.fence()
		// Waiting at a shut front is neither idleness nor a missing handshake.
		_, err := r.p.onLoops(func(l *loop) int {
			r.sessionsOn(l, func(s *session) { s.started, s.lastActive = time.Time{}, time.Time{}; s.checkTimeouts() })
			return 0
		})
		require.NoError(t, err)
		r.Open(epoch.SideDestination, 0)
		c.hears(2, "destination")
		require.Nil(t, r.src.body(2))
	})
}

func TestFenceWaitsForWritesW7(t *testing.T) {
	for name, row := range map[string]struct {
		frame          []byte
		answered, gone bool
	}{
		"acks=all":              {frame: produceFrame(slow, -1), answered: true},
		"a commit":              {frame: request(protocol.KeyOffsetCommit, 2, slow, nil, nil), answered: true},
		"a new topic":           {frame: request(int16(kmsg.CreateTopics), 2, slow, nil, nil), answered: true},
		"acks=0":                {frame: produceFrame(slow, 0)},
		"acks=0, client gone":   {frame: produceFrame(slow, 0), gone: true},
		"acks=0 before a Fetch": {frame: slices.Concat(produceFrame(slow, 0), fetchFrame(slow)), answered: true},
		"acks=all, client gone": {frame: produceFrame(slow, -1), gone: true},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			r, c := openFront(t)
			r.sendSlow(c, row.frame)
			if row.gone {
				c.Close()
				eventually(t, "closed", func() bool { return r.Seen().Connections == 0 })
			}
			r.fenceFails()
			r.src.release()
			r.fence()
			if row.answered {
				c.hears(slow, "source")
			}
			if !row.gone { // heartbeats go on, and the client sees nothing of the proof
				c.send(request(keyHeartbeat, 0, 3, nil, nil))
				c.hears(3, "source")
			}
		})
	}
}

// The connection is reset (W21), but the broker may have the write already.
func TestFenceWaitsForAWriteThatWasGivenUpW7(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		r.sendSlow(c, produceFrame(slow, -1))
		c.Close()
		time.Sleep(2 * staleAfter)
		r.fenceFails()
		r.src.release()
		time.Sleep(Limits{}.withDefaults().linger())
		r.fence()
	})
}

func TestFenceSkipsLongPollsW7(t *testing.T) {
	for _, frame := range [][]byte{fetchFrame(slow), request(protocol.KeyJoinGroup, 2, slow, nil, nil)} {
		bubble.Sub(t, "", func(t *bubble.T) {
			r, c := openFront(t)
			r.sendSlow(c, frame)
			r.fence()
			r.Open(epoch.SideDestination, 0)
			require.Empty(t, c.ended())
			require.Equal(t, FrontSeen{Connections: 1, Moved: 1}, r.Seen())
		})
	}
}

func TestFenceCutsOffHalfARequestW7(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		frame := produceFrame(3, 1)
		c.send(slices.Concat(produceFrame(2, 1), frame[:len(frame)-1]))
		c.hears(2, "source")
		r.fence()
		require.Empty(t, c.ended())
		require.Nil(t, r.src.body(3))
	})
}

func TestHeldFetchLetsACommitPass(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		r.beginFence()
		c.send(fetchFrame(2))
		r.holds()
		require.Nil(t, r.src.body(2))
		c.send(request(protocol.KeyOffsetCommit, 2, 3, nil, nil))
		c.hears(2, "source")
		c.hears(3, "source")
		require.Zero(t, binary.BigEndian.Uint32(r.src.body(2)[4:]), "the time for which the Fetch may wait")

		r.fence()
		c.send(slices.Concat(request(keyHeartbeat, 0, 4, nil, nil), request(protocol.KeyOffsetCommit, 2, 5, nil, nil)))
		c.hears(4, "source")
		r.Open(epoch.SideDestination, 0)
		require.Empty(t, c.ended())
		require.Nil(t, r.src.body(5))
	})
}

// A front that is cut off doesn't learn of the decision. Its offsets would be lower than those that another front has sent since.
func TestAShutFrontTellsNoOffset(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.ListOffsets, kmsg.OffsetFetch, kmsg.OffsetForLeaderEpoch} {
		bubble.Sub(t, key.Name(), func(t *bubble.T) {
			r, c := openFront(t)
			r.fence()
			q := key.Request()
			q.SetVersion(3)
			c.send(kmsg.NewRequestFormatter().AppendRequest(nil, q, 2))
			r.holds()
			require.Nil(t, r.src.body(2))
			r.Open(epoch.SideSource, 0)
			c.hears(2, "source")
		})
	}
}

func TestGivenUpFenceGoesOnW9(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		gone := r.client("source")
		r.fence()
		for _, b := range slices.Concat(produceFrame(2, 1), fetchFrame(3), produceFrame(4, 1)) {
			c.send([]byte{b})
		}
		gone.send(produceFrame(5, 1))
		gone.Close()
		eventually(t, "closed", func() bool { return r.Seen().Connections == 1 })
		require.Nil(t, r.src.body(2))
		r.Open(epoch.SideSource, 0)
		for corr := range int32(3) {
			c.hears(2+corr, "source")
		}
		require.Nil(t, r.src.body(5), "its client had gone")
		require.Zero(t, r.Seen().Moved)
		require.Positive(t, r.Seen().LongestWait)
	})
}

func TestMoveW9(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, first := openFront(t)
		all := []*rawClient{first}
		for range 199 {
			all = append(all, r.client("source"))
		}
		r.fence()
		for _, c := range all {
			c.send(produceFrame(2, 1))
		}
		late := dialRaw(t, r.p)
		late.send(produceFrame(3, 1))
		r.Open(epoch.SideDestination, 0)
		r.Open(epoch.SideDestination, 7)
		require.Equal(t, 200, r.Seen().Moved)
		late.hears(3, "destination")
		for _, c := range all {
			require.Empty(t, c.ended())
		}
		require.Equal(t, 200, closedFor(r.p, ReasonSwitched))
		require.Nil(t, r.src.body(2))
		require.Nil(t, r.dst.body(2))
		require.NotContains(t, r.log.String(), "acks=0")
	})
}

func TestMoveWarnsOfLostAcks0W9(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		r.fence()
		c.send(produceFrame(2, 0))
		r.holds()
		r.Open(epoch.SideDestination, 0)
		require.Empty(t, c.ended())
		require.Contains(t, r.log.String(), "sent with acks=0 during the switch may be lost")
	})
}

func TestMoveResetsAConnectionWithoutResponsesW9(t *testing.T) {
	proxytest.LeakCheck(t)
	r, _ := openFront(t)
	c := dialRaw(t, r.p)
	r.sendSlow(c, fetchFrame(slow))
	r.fence()
	r.Open(epoch.SideDestination, 0)
	_, err := c.r.ReadByte()
	require.ErrorIs(t, err, syscall.ECONNRESET)
}

func TestDropCountsUnreadResponsesW3(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		r.sendSlow(c, slices.Concat(produceFrame(slow, 1), produceFrame(2, 1)))
		r.fenceFails()
		r.Drop()
		r.fence()
		r.Open(epoch.SideDestination, 0)
		require.Equal(t, FrontSeen{Connections: 1, Moved: 1, Unread: 2}, r.Seen())
		require.Empty(t, c.ended())
		r.client("destination")
	})
}

func TestSetSourceLosesNoResponse(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		r.sendSlow(c, produceFrame(slow, 1))
		require.Error(t, r.SetSource(Source{}))
		require.NoError(t, r.SetSource(Source{Bootstrap: []string{newSlowBroker(t, "other").addr}, ClientOptions: noOwnClient()}))
		r.client("other")
		r.fenceFails()
		r.src.release()
		c.hears(slow, "source")
		require.Empty(t, c.ended())
	})
}

// noOwnClient keeps the proxy's own requests away from a scripted broker.
func noOwnClient() []kgo.Opt {
	return []kgo.Opt{kgo.Dialer(func(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED })}
}
