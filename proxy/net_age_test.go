package proxy

import (
	"encoding/binary"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// PX-095: a connection that is older than its share of limits.MaxAge is closed between two requests: a request under way gets its response
// first, what is idle ends at once, and no request is left without its response. One that always has something under way begins no further
// request after limits.DrainTimeout.
func TestMaxAge(t *testing.T) {
	proxytest.LeakCheck(t)
	asked, answer := make(chan struct{}, 100), make(chan struct{})
	p := testProxy(t, scriptedBroker(t, serveFrames(func(h protocol.RequestHeader, frame []byte) []byte {
		if h.CorrelationID == 1 {
			asked <- struct{}{}
			<-answer
		}
		return sumOf(frame)
	})), func(o *Options) { o.Limits.DrainTimeout = time.Hour })
	// look has every session look at its age now, not when its timer says so.
	look := func(is func(s *session) bool) int {
		return count(p, func(s *session) bool {
			s.checkAge(s.p.limits(), time.Now())
			return is(s)
		})
	}
	setAge := func(age, drain time.Duration) {
		lim := *p.limits()
		lim.MaxAge, lim.DrainTimeout = age, drain
		p.SetLimits(lim)
	}
	idle := dialRaw(t, p)
	waits := dialRaw(t, p)
	busy := dialRaw(t, p)
	idle.send(request(keyHeartbeat, 0, 2, nil, nil))
	idle.answer()
	for _, c := range []*rawClient{waits, busy} {
		c.send(request(keyHeartbeat, 0, 1, nil, nil))
		<-asked
	}
	eventually(t, "three sessions", func() bool { return p.open.Load() == 3 })
	setAge(time.Millisecond, time.Hour)
	eventually(t, "all are old", func() bool { return look(func(s *session) bool { return !s.closeWhenIdle }) == 0 })
	require.Empty(t, idle.ended())
	require.Equal(t, 2, look(func(s *session) bool { return s.closeWhenIdle }), "only the idle one ends")
	require.Equal(t, 1, closedFor(p, ReasonMaxAge))

	// A request begun before the response to the last one keeps the session.
	busy.send(request(keyHeartbeat, 0, 3, nil, nil))
	eventually(t, "the broker's turn", func() bool { return count(p, func(s *session) bool { return s.inflight.len() == 2 }) == 1 })
	answer <- struct{}{}
	answer <- struct{}{}
	for _, c := range []*rawClient{waits, busy} {
		corr, _ := c.answer()
		require.EqualValues(t, 1, corr)
	}
	corr, _ := busy.answer()
	require.EqualValues(t, 3, corr)
	require.Empty(t, waits.ended())
	require.Empty(t, busy.ended())
	eventually(t, "reason", func() bool { return closedFor(p, ReasonMaxAge) == 3 })

	// Never a moment without a request.
	setAge(0, time.Hour)
	never := dialRaw(t, p)
	never.send(request(keyHeartbeat, 0, 1, nil, nil))
	<-asked
	setAge(time.Millisecond, -1)
	eventually(t, "draining", func() bool { return look(func(s *session) bool { return s.draining }) == 1 })
	never.send(request(keyHeartbeat, 0, 4, nil, nil))
	eventually(t, "waits", func() bool { return count(p, func(s *session) bool { return len(s.pending) > 0 }) == 1 })
	answer <- struct{}{}
	corr, _ = never.answer()
	require.EqualValues(t, 1, corr)
	require.Empty(t, never.ended(), "it begins another request")
	eventually(t, "reason", func() bool { return closedFor(p, ReasonMaxAge) == 4 })
}

// eachSession runs f on every session's loop and waits.
func eachSession(p *Proxy, f func(s *session)) {
	for _, l := range p.pool.loops {
		done := make(chan struct{})
		if l.Post(func() {
			defer close(done)
			for s := range l.sessions {
				f(s)
			}
		}) {
			<-done
		}
	}
}

// lookAtAll has every session look at its limits now, not when its timer says so.
func lookAtAll(p *Proxy) { eachSession(p, (*session).checkTimeouts) }

func count(p *Proxy, is func(s *session) bool) (n int) {
	eachSession(p, func(s *session) {
		if is(s) {
			n++
		}
	})
	return n
}

// PX-095: connections that began together don't end together.
func TestAgeShares(t *testing.T) {
	var quarters [4]int
	for range 4000 {
		share := randomShare()
		require.Greater(t, share, 1-ageSpread)
		require.LessOrEqual(t, share, 1.0)
		quarters[min(3, int((1-share)/ageSpread*4))]++
	}
	for _, n := range quarters {
		require.Greater(t, n, 500)
	}
}

// PX-095: an instance that joins behind a load balancer gets its part of the
// clients that were there before, none of which sees more than a reconnect
// between two requests.
func TestMaxAgeSpreadsClients(t *testing.T) {
	proxytest.LeakCheck(t)
	broker := scriptedBroker(t, serveFrames(sumAnswer))
	start := func() *Proxy {
		return testProxy(t, broker, func(o *Options) { o.Limits.MaxAge = 300 * time.Millisecond })
	}
	first := start()
	var balancer relay.Relay
	balanced, err := balancer.Listen(t, "127.0.0.1:0", first.Addr().String())
	require.NoError(t, err)
	const clients = 20
	var (
		wg   sync.WaitGroup
		stop = make(chan struct{})
		errs = make(chan error, clients)
	)
	for range clients {
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				if err := beatUntilClosed(balanced, stop); err != nil {
					errs <- err
					return
				}
			}
		})
	}
	eventually(t, "all are at the first", func() bool { return first.open.Load() == clients })
	second := start()
	balancer.SetServers(first.Addr().String(), second.Addr().String())
	eventually(t, "the second has its part", func() bool {
		return second.open.Load() >= clients/4 && first.open.Load() >= clients/4
	})
	close(stop)
	wg.Wait()
	close(errs)
	for err := range errs {
		require.NoError(t, err)
	}
	require.Positive(t, closedFor(first, ReasonMaxAge))
}

// beatUntilClosed sends requests again and again until the connection ends, which it may only do in place of a response's first byte.
func beatUntilClosed(addr string, stop chan struct{}) error {
	c, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(testPatience)); err != nil {
		return err
	}
	for i := int32(1); ; i++ {
		select {
		case <-stop:
			return nil
		case <-time.After(time.Millisecond):
		}
		if _, err := c.Write(request(keyHeartbeat, 0, i, nil, nil)); err != nil {
			return nil // closed meanwhile
		}
		var size [4]byte
		if n, err := io.ReadFull(c, size[:]); err != nil {
			if n > 0 {
				return err
			}
			return nil
		}
		if _, err := io.CopyN(io.Discard, c, int64(binary.BigEndian.Uint32(size[:]))); err != nil {
			return err
		}
	}
}
