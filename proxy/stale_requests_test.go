package proxy

import (
	"context"
	"io"
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

func emptyProduce(acks byte) []byte {
	return request(protocol.KeyProduce, 9, 2, nil, []byte{0, 0, acks, 0, 0, 0, 0, 1, 0})
}

func TestW21OldRequestsOfAClosedConnection(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux tells of a close behind unread bytes")
	}
	proxytest.LeakCheck(t)
	heartbeat := request(keyHeartbeat, 0, 2, nil, nil)
	cases := []struct {
		name           string
		request        []byte
		closes, passes bool
	}{
		{"one that streams", emptyProduce(1), true, false},
		{"one that is handled", request(protocol.KeyListOffsets, 1, 2, nil, nil), true, false},
		{"its client still waits", heartbeat, false, true},
		{"acks=0, and what follows it", append(emptyProduce(0), heartbeat...), true, true},
	}
	var clients []*rawClient
	var got []chan []byte
	hang := make(chan struct{})
	for _, c := range cases {
		arrived := make(chan []byte, 1)
		p := testProxy(t, scriptedBroker(t, func(conn *net.TCPConn) {
			if _, err := readFrame(conn); err == nil {
				_, _ = conn.Write(answerFrame(1, nil))
				b, _ := io.ReadAll(io.LimitReader(conn, int64(len(c.request))))
				arrived <- b
			}
		}), func(o *Options) { o.handler = asksWhole() })
		client := dialRaw(t, p)
		client.send(request(keyHeartbeat, 0, 1, nil, nil))
		client.answer()
		for _, l := range p.pool.loops {
			hangs := make(chan struct{})
			l.Post(func() { close(hangs); <-hang })
			<-hangs
		}
		client.send(c.request)
		if c.closes {
			require.NoError(t, client.Close())
		}
		clients, got = append(clients, client), append(got, arrived)
	}
	time.Sleep(staleAfter + staleAfter/4) // the kernel's clock counts in ticks
	close(hang)
	for i, c := range cases {
		b := <-got[i]
		if c.passes {
			require.Equal(t, c.request, b, c.name)
		} else {
			require.Empty(t, b, c.name)
		}
		_ = clients[i].Close()
	}
}

func TestW21AStuckConnectionIsReset(t *testing.T) {
	heartbeat := request(keyHeartbeat, 0, 3, nil, nil)
	endTxn := request(protocol.KeyEndTxn, 0, 3, nil, nil)
	handled := request(protocol.KeyListOffsets, 1, 3, nil, nil)
	for _, c := range []struct {
		name          string
		requests      []byte
		waited, hangs time.Duration // before the client closes, and before the broker wakes
		reset         bool
	}{
		{"old requests", append(emptyProduce(1), heartbeat...), 2 * staleAfter, 3 * staleAfter, true},
		{"a last request", append(emptyProduce(1), heartbeat...), 0, staleAfter / 2, false},
		{"a last request that becomes old", append(emptyProduce(1), heartbeat...), 0, 2 * staleAfter, true},
		{"one that is handled", handled, staleAfter / 4, 2 * staleAfter, true},
		{"an EndTxn", endTxn, staleAfter / 4, staleAfter / 2, true},
		{"acks=0", append(emptyProduce(0), heartbeat...), 2 * staleAfter, time.Minute, false},
	} {
		bubble.Sub(t, c.name, func(t *bubble.T) {
			ended := make(chan error, 1)
			client := dialRaw(t, testProxy(t, scriptedBroker(t, func(conn net.Conn) {
				time.Sleep(c.hangs)
				_, err := conn.Write(answerFrame(3, nil)) // after an orderly close, only the second write would fail
				ended <- err
			}), func(o *Options) { o.handler = asksWhole() }))
			client.send(c.requests)
			time.Sleep(c.waited)
			require.NoError(t, client.Close())
			require.Equal(t, c.reset, <-ended != nil)
		})
	}
}

// The link from the client comes back, and delivers the request together with the close.
func TestW21ATransactionalRequestOfAClosedConnection(t *testing.T) {
	for name, key := range map[string]int16{"EndTxn": protocol.KeyEndTxn, "InitProducerId": protocol.KeyInitProducerID} {
		bubble.Sub(t, name, func(t *bubble.T) {
			arrived := make(chan []byte, 1)
			client := dialRaw(t, testProxy(t, scriptedBroker(t, func(conn net.Conn) {
				b, _ := io.ReadAll(conn)
				arrived <- b
			}), nil))
			client.send(request(key, 0, 3, nil, nil))
			require.NoError(t, client.Close())
			require.Empty(t, <-arrived)
		})
	}
}

// The client's connection stays open, as it does when the link to the client is cut too.
func TestW21ATransactionalRequestBehindACutLink(t *testing.T) {
	for _, c := range []struct {
		name    string
		key     int16
		link    simnet.Link
		lasts   time.Duration
		arrives bool
	}{
		{"EndTxn", protocol.KeyEndTxn, simnet.Link{Down: true}, 2 * linkTimeout, false},
		{"InitProducerId", protocol.KeyInitProducerID, simnet.Link{Down: true}, 2 * linkTimeout, false},
		{"a short cut", protocol.KeyEndTxn, simnet.Link{Down: true}, linkTimeout / 2, true},
		{"a slow link", protocol.KeyEndTxn, simnet.Link{Delay: 2 * linkTimeout}, 2 * linkTimeout, true},
		{"another request", keyHeartbeat, simnet.Link{Down: true}, 2 * linkTimeout, true},
	} {
		bubble.Sub(t, c.name, func(t *bubble.T) {
			broker := scriptedBroker(t, func(conn net.Conn) {
				for n := range int32(2) {
					if _, err := readFrame(conn); err != nil {
						assert.False(t, c.arrives, "%v", err)
						return
					}
					_, _ = conn.Write(answerFrame(n, nil)) // the client tells whether it has come
				}
				assert.True(t, c.arrives)
			})
			client := dialRaw(t, testProxy(t, broker, func(o *Options) {
				o.Dial = func(ctx context.Context, kind, _ string) (net.Conn, error) {
					return t.Net.Host("far", "proxy").DialContext(ctx, kind, broker)
				}
			}))
			client.send(request(keyHeartbeat, 0, 0, nil, nil))
			client.answer()
			t.Net.SetLink("far", "test", c.link)
			client.send(request(c.key, 0, 1, nil, nil))
			time.Sleep(c.lasts)
			t.Net.ResetLinks()
			time.Sleep(time.Second)
			_, err := readFrame(client.r)
			require.Equal(t, c.arrives, err == nil, "%v", err)
		})
	}
}
