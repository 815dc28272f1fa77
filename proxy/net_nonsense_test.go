package proxy

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// spoilt says what the broker sends in place of a response (a frame with its size), and whether it then closes.
type spoilt func(answer []byte) (send []byte, then error)

// simServer is the handlers' simulated broker behind a real socket. Of a client whose id says "spoil N" the Nth response after ApiVersions
// is spoilt.
type simServer struct {
	t     *testing.T
	mu    sync.Mutex
	sim   *proxytest.Broker
	spoil atomic.Pointer[spoilt]
	hit   atomic.Int64 // responses that were spoilt
}

func (s *simServer) serve(c *net.TCPConn) {
	r := bufio.NewReader(c)
	for n := 0; ; n++ {
		frame, err := readFrame(r)
		if err != nil {
			return
		}
		h, err := protocol.ParseRequestHeader(frame)
		if err != nil {
			s.t.Errorf("the broker can't read %x: %v", frame, err)
			return
		}
		req := kmsg.RequestForKey(h.Key)
		if err := protocol.DecodeBody(h.Version, frame[h.HeaderLen:], req); err != nil {
			s.t.Errorf("the broker can't read %s: %v", h.Name(), err)
			return
		}
		answer := protocol.AppendResponseHeader(make([]byte, 4), h.Key, h.Version, h.CorrelationID)
		answer = s.answer(req).AppendTo(answer)
		protocol.AppendFrameSize(answer[:0], len(answer)-4)
		var then error
		if string(h.ClientID) == fmt.Sprint("spoil ", n) {
			s.hit.Add(1)
			answer, then = (*s.spoil.Load())(answer)
		}
		if _, err := c.Write(answer); err != nil || then != nil {
			return
		}
	}
}

func (s *simServer) answer(req kmsg.Request) kmsg.Response {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch req.(type) {
	case *kmsg.ApiVersionsRequest:
		resp := kmsg.NewPtrApiVersionsResponse()
		resp.SetVersion(req.GetVersion())
		for _, api := range protocol.APIs() {
			if api.Advertised() {
				resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{
					ApiKey:     api.Key,
					MinVersion: api.Min,
					MaxVersion: api.Max,
				})
			}
		}
		return resp
	case *kmsg.DeleteRecordsRequest: // the healthy client expects the log's start to stay
		part := s.sim.Part("m", 0)
		defer func(start int64) { part.Start = start }(part.Start)
	case *kmsg.HeartbeatRequest:
		return req.ResponseKind()
	}
	return s.sim.Respond(req)
}

// healthy runs one client that sends requests all the time and gets the same responses; stop says how often.
func healthy(t *testing.T, p *Proxy) (stop func() int) {
	c := dialRaw(t, p)
	require.NoError(t, c.SetDeadline(time.Time{}))
	end, done := make(chan struct{}), make(chan int)
	beat := kmsg.NewPtrHeartbeatRequest()
	list := kmsg.NewPtrListOffsetsRequest()
	list.SetVersion(4)
	rt := kmsg.NewListOffsetsRequestTopic()
	rt.Topic = "m"
	rp := kmsg.NewListOffsetsRequestTopicPartition()
	rp.Timestamp = -2
	rt.Partitions = append(rt.Partitions, rp)
	list.Topics = append(list.Topics, rt)
	go func() {
		n := 0
		defer func() { done <- n }()
		var first [2]string
		for {
			select {
			case <-end:
				return
			default:
			}
			for i, req := range []kmsg.Request{beat, list} {
				if _, err := c.Write(request(req.Key(), req.GetVersion(), int32(n), []byte("healthy"), req.AppendTo(nil))); err != nil {
					t.Errorf("the healthy connection: %v", err)
					return
				}
				frame, err := readFrame(c.r)
				if err != nil || int(binary.BigEndian.Uint32(frame)) != n {
					t.Errorf("the healthy connection: answer %d, %v", n, err)
					return
				}
				if n == 0 {
					first[i] = string(frame[4:])
				} else if first[i] != string(frame[4:]) {
					t.Errorf("the healthy connection: another answer to request %d", i)
					return
				}
			}
			n++
			time.Sleep(time.Millisecond)
		}
	}()
	return func() int {
		close(end)
		n := <-done
		c.Close()
		return n
	}
}

var errCut = errors.New("cut")

// nonsense are the ways in which a broker's response can be spoilt.
func nonsense(rnd *rand.Rand) spoilt {
	return func(a []byte) ([]byte, error) {
		body := a[min(len(a), 8):]
		switch rnd.IntN(10) {
		case 0: // cut short, with the size of what is left
			a = a[:8+rnd.IntN(len(body)+1)]
			protocol.AppendFrameSize(a[:0], len(a)-4)
		case 1: // nothing behind the header
			a = a[:8]
			protocol.AppendFrameSize(a[:0], 4)
		case 2:
			for i := range body {
				body[i] = byte(rnd.Uint32())
			}
		case 3, 4, 5:
			for range 1 + rnd.IntN(8) {
				if len(body) > 0 {
					body[rnd.IntN(len(body))] ^= 1 << rnd.IntN(8)
				}
			}
		case 6: // a huge count or length somewhere
			if len(body) >= 4 {
				binary.BigEndian.PutUint32(body[rnd.IntN(len(body)-3):], []uint32{
					0x7fffffff, 0xffffffff, 0x80000000, 0xffffff7f,
				}[rnd.IntN(4)])
			}
		case 7: // more than there should be
			a = append(a, make([]byte, 1+rnd.IntN(50))...)
			protocol.AppendFrameSize(a[:0], len(a)-4)
		case 8: // another request's response (PX-047)
			a[7]++
		case 9: // ends anywhere
			return a[:rnd.IntN(len(a))], errCut
		}
		return a, nil
	}
}

// A broker that responds with nonsense to Lockstep's own request for a handled request, or ends in the middle of a response: the client
// gets a response or the end of its connection, for the right reason; nothing panics, hangs or leaks, and another client doesn't notice.
func TestNonsenseToHandlers(t *testing.T) {
	proxytest.LeakCheck(t)
	rounds := 8
	if testing.Short() {
		rounds = 2
	}
	for name, start := range map[string]func(*testing.T) (*proxytest.Destination, *proxytest.History){
		"mirroring": proxytest.Mirroring,
		"stopped":   proxytest.Stopped,
	} {
		t.Run(name, func(t *testing.T) {
			b, _ := start(t)
			id := b.SetTopicID("m", 9)
			proxytest.NewAdminBroker(t, b.Broker)
			handler := liveHandlers(b)
			srv := &simServer{t: t, sim: b.Broker}
			p := testProxy(t, scriptedBroker(t, srv.serve), func(o *Options) {
				o.handler = handler
				o.Limits.MaxFrameBytes = 1 << 20
			})
			stop := healthy(t, p)
			rnd := rand.New(rand.NewPCG(3, 14))
			spoil := nonsense(rnd)
			srv.spoil.Store(&spoil)
			answered, closed := 0, 0
			for _, req := range proxytest.MirrorRequests(t, handler.Intercepts, id) {
				for range rounds {
					c := dialRaw(t, p)
					clientID := fmt.Appendf(nil, "spoil %d", 1+rnd.IntN(3))
					versions := kmsg.NewPtrApiVersionsRequest()
					c.send(request(protocol.KeyApiVersions, 0, 1, clientID, versions.AppendTo(nil)))
					c.answer()
					c.send(request(req.Key(), req.GetVersion(), 2, clientID, req.AppendTo(nil)))
					frame, err := readFrame(c.r)
					var ne net.Error
					require.False(t, errors.As(err, &ne) && ne.Timeout(), "%s v%d: no answer and no end",
						kmsg.NameForKey(req.Key()), req.GetVersion())
					if err == nil {
						require.EqualValues(t, 2, binary.BigEndian.Uint32(frame))
						answered++
					} else {
						closed++
					}
					c.Close()
				}
			}
			eventually(t, "all but the healthy one end", func() bool { return p.open.Load() == 1 })
			for r := range numReasons {
				switch r {
				case ReasonClientEOF, ReasonBrokerEOF, ReasonProtocolError, ReasonFrameTooLarge:
				default:
					require.Zero(t, closedFor(p, r), r.String())
				}
			}
			require.Positive(t, closedFor(p, ReasonProtocolError))
			require.Positive(t, closedFor(p, ReasonBrokerEOF))
			require.Positive(t, answered)
			require.Greater(t, srv.hit.Load(), int64(answered+closed)/4)
			t.Logf("answered %d, closed %d, spoilt %d", answered, closed, srv.hit.Load())
			require.Positive(t, stop())
			handler.Wait()
		})
	}
}

// A broker that closes at each byte of a response that Lockstep rewrites, streams with another end, or requested itself: what reaches the
// client is nothing, or what stands before the part that is held back, and never a wrong address.
func TestBrokerClosesInRewrittenResponses(t *testing.T) {
	proxytest.LeakCheck(t)
	b, _ := proxytest.Mirroring(t)
	handler := liveHandlers(b)
	var answer atomic.Pointer[[]byte]
	var cut atomic.Int64
	p := testProxy(t, scriptedBroker(t, func(c *net.TCPConn) {
		if _, err := readFrame(c); err == nil {
			_, _ = c.Write((*answer.Load())[:cut.Load()])
		}
	}), func(o *Options) { o.handler = handler })
	meta := kmsg.NewPtrMetadataResponse()
	meta.SetVersion(1)
	meta.Brokers = []kmsg.MetadataResponseBroker{{NodeID: 3, Host: "internal.example", Port: 9092}}
	fetch := kmsg.NewPtrShareFetchResponse()
	fetch.SetVersion(1)
	fetch.Topics = []kmsg.ShareFetchResponseTopic{
		{TopicID: [16]byte{1}, Partitions: []kmsg.ShareFetchResponseTopicPartition{{Records: []byte("records")}}},
	}
	fetch.NodeEndpoints = []kmsg.ShareFetchResponseNodeEndpoint{{NodeID: 3, Host: "internal.example", Port: 9092}}
	list := kmsg.NewPtrListOffsetsResponse()
	list.SetVersion(4)
	rt := kmsg.NewListOffsetsResponseTopic()
	rt.Topic = "m"
	rt.Partitions = append(rt.Partitions, kmsg.NewListOffsetsResponseTopicPartition())
	list.Topics = append(list.Topics, rt)
	listReq := kmsg.NewPtrListOffsetsRequest()
	listReq.SetVersion(4)
	qt := kmsg.NewListOffsetsRequestTopic()
	qt.Topic = "m"
	qt.Partitions = append(qt.Partitions, kmsg.NewListOffsetsRequestTopicPartition())
	listReq.Topics = append(listReq.Topics, qt)
	shareReq := kmsg.NewPtrShareFetchRequest()
	shareReq.SetVersion(1)
	metaReq := kmsg.NewPtrMetadataRequest()
	metaReq.SetVersion(1)
	total := 0
	for _, tc := range []struct {
		req  kmsg.Request
		resp kmsg.Response
	}{{metaReq, meta}, {shareReq, fetch}, {listReq, list}} {
		key, version := tc.req.Key(), tc.req.GetVersion()
		whole := tc.resp.AppendTo(protocol.AppendResponseHeader(make([]byte, 4), key, version, 7))
		protocol.AppendFrameSize(whole[:0], len(whole)-4)
		answer.Store(&whole)
		for n := range whole {
			cut.Store(int64(n))
			c := dialRaw(t, p)
			c.send(request(key, version, 7, []byte("c"), tc.req.AppendTo(nil)))
			rest := c.ended()
			require.NotContains(t, string(rest), "internal")
			if key != protocol.KeyShareFetch {
				require.Empty(t, rest)
			} else {
				require.Equal(t, whole[:len(rest)], rest)
			}
			total++
		}
	}
	eventually(t, "reasons", func() bool { return closedFor(p, ReasonBrokerEOF) == total })
}

// Each handled request, cut off at each byte: the client closes in the middle, and nothing of it reaches the broker.
func TestClientClosesInHandledRequests(t *testing.T) {
	proxytest.LeakCheck(t)
	b, _ := proxytest.Mirroring(t)
	id := b.SetTopicID("m", 9)
	handler := liveHandlers(b)
	p := testProxy(t, scriptedBroker(t, func(c *net.TCPConn) {
		if got, _ := io.ReadAll(c); len(got) > 0 {
			t.Errorf("the broker got %x", got)
		}
	}), func(o *Options) { o.handler = handler })
	total := 0
	for i, req := range proxytest.MirrorRequests(t, handler.Intercepts, id) {
		frame := request(req.Key(), req.GetVersion(), 7, []byte("c"), req.AppendTo(nil))
		for n := 1 + i%3; n < len(frame); n += 3 { // each byte, over the three versions
			c := dialRaw(t, p)
			c.send(frame[:n])
			if n%2 == 0 {
				require.NoError(t, c.CloseWrite())
				require.Empty(t, c.ended())
			} else {
				c.Close()
			}
			total++
		}
	}
	eventually(t, "reasons", func() bool { return closedFor(p, ReasonClientEOF) == total })
	handler.Wait()
}
