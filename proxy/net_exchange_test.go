package proxy

import (
	"bytes"
	"encoding/binary"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// stubHandler takes one key; do handles, mine says which frames concern it.
type stubHandler struct {
	key  int16
	mine func(frame []byte) bool
	do   func(x virtual.Exchange)
}

func (h *stubHandler) Intercepts(hdr protocol.RequestHeader) bool { return hdr.Key == h.key }
func (h *stubHandler) NeedsHandler(_ protocol.RequestHeader, frame []byte) bool {
	return h.mine == nil || h.mine(frame)
}
func (h *stubHandler) Handle(x virtual.Exchange)                               { h.do(x) }
func (h *stubHandler) RewriteResponse(_, _ int16, body []byte) ([]byte, error) { return body, nil }

// A handled request starts when the requests before it have their responses. Its handler sends its own requests in order, on the same
// connection as the client's, and later requests wait.
func TestExchangeOrder(t *testing.T) {
	proxytest.LeakCheck(t)
	var order []int32 // of the broker, one connection
	var clients []string
	p := testProxy(t, scriptedBroker(t, serveFrames(func(h protocol.RequestHeader, f []byte) []byte {
		order = append(order, int32(h.Key))
		clients = append(clients, string(h.ClientID))
		return sumAnswer(h, f)
	})), func(o *Options) {
		o.handler = &stubHandler{key: protocol.KeyListOffsets, do: func(x virtual.Exchange) {
			require.Equal(t, []byte("body"), x.Frame()[x.Header().HeaderLen:])
			var answers [][]byte
			got := func(body []byte, err error) {
				require.NoError(t, err)
				answers = append(answers, body)
				if len(answers) == 2 {
					x.After(time.Millisecond, func() {
						x.Reply(append([][]byte{[]byte("two:")}, answers...))
						x.Reply(nil) // no-op
						x.After(0, func() { panic("after the end") })
					})
				}
			}
			req := kmsg.NewPtrOffsetForLeaderEpochRequest()
			req.SetVersion(3)
			x.Send(req, got)
			x.SendFrame(14, 0, [][]byte{[]byte("a"), []byte("b")}, got)
		}}
	})
	c := dialRaw(t, p)
	var all []byte
	all = append(all, request(keyHeartbeat, 0, 1, []byte("me"), []byte("first"))...)
	all = append(all, request(protocol.KeyListOffsets, 1, 2, []byte("me"), []byte("body"))...)
	all = append(all, request(keyHeartbeat, 0, 3, []byte("me"), []byte("third"))...)
	all = append(all, request(protocol.KeyListOffsets, 1, 4, []byte("me"), []byte("body"))...)
	for _, chunk := range [][]byte{all[:20], all[20:50], all[50:]} {
		c.send(chunk)
	}
	for want := int32(1); want <= 4; want++ {
		corr, body := c.answer()
		require.Equal(t, want, corr)
		if want%2 == 0 {
			require.Equal(t, "two:", string(body[:4]))
			require.Len(t, body, 4+8+8)
		}
	}
	require.Equal(t, []int32{12, 23, 14, 12, 23, 14}, order)
	require.Equal(t, []string{"me", "me", "me", "me", "me", "me"}, clients)
}

// Forwarded requests: changed or not, with their response or without one.
func TestExchangeForward(t *testing.T) {
	proxytest.LeakCheck(t)
	p := testProxy(t, scriptedBroker(t, serveFrames(func(h protocol.RequestHeader, f []byte) []byte {
		if answer := sumAnswer(h, f); answer == nil {
			return nil
		}
		return bytes.Clone(f[h.HeaderLen:])
	})), func(o *Options) {
		o.handler = &stubHandler{
			key:  protocol.KeyProduce,
			mine: func(f []byte) bool { return f[len(f)-1] == 'm' },
			do: func(x virtual.Exchange) {
				f := x.Frame()
				f[len(f)-1] = 'M'
				x.Forward()
			},
		}
	})
	c := dialRaw(t, p)
	head := []byte{0xff, 0xff, 0, 1} // transactional id null, acks
	acks0 := []byte{0xff, 0xff, 0, 0}
	var all []byte
	var want []string
	for i := range int32(200) {
		body := append(bytes.Clone(head), bytes.Repeat([]byte{'x'}, int(i)*300)...)
		switch i % 4 {
		case 0:
			body = append(body, 'm')
			want = append(want, string(body[:len(body)-1])+"M")
		case 1:
			body = append(bytes.Clone(acks0), 'm')
		case 2:
			body = append(bytes.Clone(acks0), 'x')
		default:
			body = append(body, 'x')
			want = append(want, string(body))
		}
		all = append(all, request(protocol.KeyProduce, 3, i, nil, body)...)
	}
	go func() { _, _ = c.Write(all) }()
	for i, w := range want {
		_, body := c.answer()
		require.Equal(t, w, string(body), "answer %d", i)
	}
}

// A frame that doesn't concern the handler isn't held up: it is at the broker while the response before it is still out.
func TestExchangeLetsOthersPipeline(t *testing.T) {
	proxytest.LeakCheck(t)
	p := testProxy(t, scriptedBroker(t, func(c *net.TCPConn) {
		var frames [][]byte
		for range 3 { // the responses are sent only when all three requests are here
			f, err := readFrame(c)
			if err != nil {
				return
			}
			frames = append(frames, f)
		}
		for _, f := range frames {
			_, _ = c.Write(answerFrame(int32(binary.BigEndian.Uint32(f[4:])), sumOf(f)))
		}
		_, _ = readFrame(c)
	}), func(o *Options) {
		o.handler = &stubHandler{key: protocol.KeyProduce, mine: func([]byte) bool { return false }}
	})
	c := dialRaw(t, p)
	for i := range int32(3) {
		c.send(request(protocol.KeyProduce, 3, i, nil, []byte{0xff, 0xff, 0, 1}))
	}
	for i := range int32(3) {
		corr, _ := c.answer()
		require.Equal(t, i, corr)
	}
}

// The connection goes away in the middle of an exchange, on either side, or by
// the handler's wish; a handler that panics costs its connection only.
func TestExchangeEnds(t *testing.T) {
	proxytest.LeakCheck(t)
	var over, panics atomic.Int64
	asked := make(chan struct{}, 10)
	p := testProxy(t, scriptedBroker(t, func(c *net.TCPConn) {
		f, err := readFrame(c)
		if err != nil || f[len(f)-1] == 'b' {
			return
		}
		_, _ = readFrame(c)
	}), func(o *Options) {
		o.handler = &stubHandler{key: protocol.KeyListOffsets, do: func(x virtual.Exchange) {
			f := x.Frame()
			switch f[len(f)-1] {
			case 'p':
				panics.Add(1)
				panic("a fault")
			case 'r':
				x.Close(virtual.FaultAcks0Refused, nil)
				return
			}
			x.After(time.Hour, func() { panic("not cancelled") })
			x.SendFrame(keyHeartbeat, 0, [][]byte{f[len(f)-1:]}, func(_ []byte, err error) {
				if err == virtual.ErrExchangeOver { //nolint:errorlint // exactly this
					over.Add(1)
				}
				x.Reply(nil)
				x.Forward()
				x.SendFrame(keyHeartbeat, 0, nil, nil)
				x.Close(0, nil) // would count as ReasonInternal
			})
			asked <- struct{}{}
		}}
	})
	for _, tc := range []struct {
		kind   byte
		reason CloseReason
	}{{'b', ReasonBrokerEOF}, {'r', ReasonAcks0Refused}, {'p', ReasonInternal}} {
		c := dialRaw(t, p)
		c.send(request(protocol.KeyListOffsets, 1, 2, nil, []byte{tc.kind}))
		require.Empty(t, c.ended())
		eventually(t, "reason "+tc.reason.String(), func() bool { return closedFor(p, tc.reason) == 1 })
	}
	<-asked
	eventually(t, "the handler hears of it", func() bool { return over.Load() == 1 })
	require.EqualValues(t, 1, panics.Load())

	c := dialRaw(t, p)
	c.send(request(protocol.KeyListOffsets, 1, 2, nil, []byte{'c'}))
	<-asked
	require.NoError(t, c.SetLinger(0)) // a reset
	require.NoError(t, c.Close())
	eventually(t, "noticed", func() bool { return closedFor(p, ReasonClientEOF) == 1 })
	eventually(t, "the handler hears of it", func() bool { return over.Load() == 2 })
}

// Clients whose responses wait don't get more of them made.
func TestExchangeRespectsBacklog(t *testing.T) {
	proxytest.LeakCheck(t)
	body := make([]byte, 1<<20)
	var made atomic.Int64
	p := testProxy(t, scriptedBroker(t, serveFrames(sumAnswer)), func(o *Options) {
		o.handler = &stubHandler{key: protocol.KeyListOffsets, do: func(x virtual.Exchange) {
			made.Add(1)
			x.Reply([][]byte{body})
		}}
	})
	c := dialRaw(t, p)
	const n = 100
	for i := range int32(n) {
		c.send(request(protocol.KeyListOffsets, 1, i, nil, nil))
	}
	eventually(t, "backlog", func() bool {
		now, _ := p.pool.Buffered()
		return now > int64(p.limits().ClientOutboundMax)
	})
	require.Less(t, made.Load(), int64(n))
	for range n {
		_, got := c.answer()
		require.Len(t, got, len(body))
	}
	_, peak := p.pool.Buffered()
	require.LessOrEqual(t, peak, bound(p)+int64(len(body)))
}

// An exchange that sends many requests and gives responses back holds one of them at a time.
func TestExchangeReleases(t *testing.T) {
	proxytest.LeakCheck(t)
	answer := make([]byte, 256<<10)
	p := testProxy(t, scriptedBroker(t, serveFrames(func(_ protocol.RequestHeader, _ []byte) []byte { return answer })), func(o *Options) {
		o.handler = &stubHandler{key: protocol.KeyListOffsets, do: func(x virtual.Exchange) {
			left := 50
			var again func()
			again = func() {
				x.SendFrame(keyHeartbeat, 0, nil, func(body []byte, err error) {
					require.NoError(t, err)
					require.Len(t, body, len(answer))
					left--
					if left > 0 {
						again()
						x.Release(body)
						x.Release(body) // no-op
						x.Release(nil)
						return
					}
					x.Reply([][]byte{body[:3]})
					x.Release(body)
				})
			}
			again()
		}}
	})
	c := dialRaw(t, p)
	c.send(request(protocol.KeyListOffsets, 1, 2, nil, nil))
	_, body := c.answer()
	require.Len(t, body, 3)
	_, most := p.pool.Buffered()
	require.Less(t, most, int64(4*len(answer)))
}

// A request that is only looked into for mirror topics, and is larger than any
// real one, is not decoded.
func TestLargestHandledRequest(t *testing.T) {
	proxytest.LeakCheck(t)
	p := testProxy(t, scriptedBroker(t, serveFrames(sumAnswer)), func(o *Options) {
		o.handler = &stubHandler{key: protocol.KeyListOffsets, do: func(x virtual.Exchange) { x.Reply(nil) }}
	})
	c := dialRaw(t, p)
	frame := binary.BigEndian.AppendUint32(nil, 100<<20)
	frame = append(frame, 0, 2, 0, 1, 0, 0, 0, 9, 0xff, 0xff)
	c.send(frame)
	c.ended()
	eventually(t, "reason", func() bool { return closedFor(p, ReasonFrameTooLarge) == 1 })
	held, most := p.pool.Buffered()
	require.LessOrEqual(t, held, int64(1<<20))
	require.LessOrEqual(t, most, int64(1<<20))
}
