package proxy

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// slowCopy is a release policy that passes everything below an offset.
type slowCopy struct{ safe, grace atomic.Int64 }

func (g *slowCopy) Grace() time.Duration { return time.Duration(g.grace.Load()) }

func (*slowCopy) Overdue() *overdue.Table                { return overdue.New() }
func (*slowCopy) Active() bool                           { return true }
func (*slowCopy) Position() int64                        { return 0 }
func (*slowCopy) Stalled() bool                          { return false }
func (*slowCopy) Lag(*zeroloss.Need) time.Duration       { return 0 }
func (*slowCopy) End(*zeroloss.Need) zeroloss.VisibleEnd { return zeroloss.VisibleEnd{} }
func (*slowCopy) SawAcks0(string, *zeroloss.Need)        {}
func (g *slowCopy) Passes(n *zeroloss.Need) bool         { return n.Safe <= g.safe.Load() }

// heldFront stands before a broker whose response to the request n contains the offset n. asked counts those requests.
func heldFront(t testing.TB, limits func(*Limits), record string) (f *Front, gate *slowCopy, asked *atomic.Int64) {
	gate, asked = &slowCopy{}, &atomic.Int64{}
	broker := scriptedBroker(t, serveFrames(func(h protocol.RequestHeader, _ []byte) []byte {
		n := int64(h.CorrelationID)
		asked.Add(1)
		if h.Key == protocol.KeyProduce {
			return (&kmsg.ProduceResponse{Version: h.Version, Topics: []kmsg.ProduceResponseTopic{{
				Topic: "t", Partitions: []kmsg.ProduceResponseTopicPartition{{BaseOffset: n}},
			}}}).AppendTo(nil)
		}
		return (&kmsg.FetchResponse{Version: h.Version, Topics: []kmsg.FetchResponseTopic{{
			Topic: "t",
			Partitions: []kmsg.FetchResponseTopicPartition{
				{HighWatermark: n + 1, RecordBatches: proxytest.Batch(t, n, 0, proxytest.Record{Value: record})},
			},
		}}}).AppendTo(nil)
	}))
	f = testProxy(t, "", func(o *Options) {
		o.Listeners[0].Cutover = "m"
		o.Bootstrap = []string{broker}
		o.Sources = map[string]Source{"m": {Bootstrap: []string{broker}, ClientOptions: noOwnClient()}}
		o.Dial, o.ClientOptions = nil, noOwnClient()
		limits(&o.Limits)
	}).Front("m")
	f.Protect(epoch.SideSource, gate)
	f.Open(epoch.SideSource, 0)
	return f, gate, asked
}

func TestASlowCopySlowsAProducerDown(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const inFlight, all = 10, 100
		f, gate, asked := heldFront(t, func(l *Limits) { l.MaxInFlight = inFlight }, "")
		c := dialRaw(t, f.p)
		for n := range int32(all) {
			c.send(produceFrame(n, -1))
		}
		for n := range int32(all) {
			time.Sleep(muteAfter / inFlight / 2)
			require.EqualValues(t, min(n+inFlight, all), asked.Load(), "the broker gets writes only as fast as the copy does")
			gate.safe.Add(1)
			f.Recheck()
			corr, body := c.answer()
			r := kmsg.ProduceResponse{Version: 3}
			require.NoError(t, r.ReadFrom(body))
			require.Equal(t, n, corr)
			require.Zero(t, r.Topics[0].Partitions[0].ErrorCode)
		}
	})
}

func TestAConnectionIsMutedBehindAWriteThatWaits(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const timeout = 20 * time.Second
		f, gate, asked := heldFront(t, func(*Limits) {}, "")
		c, began := dialRaw(t, f.p), time.Now()
		for n := range int32(3) {
			c.send(request(protocol.KeyProduce, 3, n, nil, (&kmsg.ProduceRequest{
				Version:       3,
				Acks:          1,
				TimeoutMillis: int32(timeout.Milliseconds()),
			}).AppendTo(nil)))
			time.Sleep(muteAfter * 3 / 4)
		}
		require.EqualValues(t, 2, asked.Load(), "the last one came too late to stream")
		answer := func() int16 {
			_, body := c.answer()
			r := kmsg.ProduceResponse{Version: 3}
			require.NoError(t, r.ReadFrom(body))
			return r.Topics[0].Partitions[0].ErrorCode
		}
		require.Equal(t, kerr.RequestTimedOut.Code, answer())
		require.InDelta(t, timeout.Seconds(), time.Since(began).Seconds(), 0.1)
		gate.grace.Store(int64(2 * time.Second))
		time.Sleep(timeout + time.Second) // a broker would have begun the second one only now, and the other cluster has just come back
		require.EqualValues(t, 2, asked.Load())
		gate.safe.Store(3)
		f.Recheck()
		require.Zero(t, answer())
		require.Zero(t, answer())
	})
}

func TestHeldResponsesCountAgainstTheMemory(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const limit, clients, each, size = 4 << 20, 8, 40, 50_000
		record := bytes.Repeat([]byte("x"), size)
		f, gate, _ := heldFront(t, func(l *Limits) { l.Memory = limit }, string(record))
		var all []*rawClient
		for range clients {
			c := dialRaw(t, f.p)
			for n := range int32(each) {
				c.send(fetchFrame(n))
			}
			all = append(all, c)
		}
		time.Sleep(100 * time.Millisecond)
		held, _ := f.p.pool.Buffered()
		require.Greater(t, held, int64(clients*size))
		require.Less(t, held, int64(limit), "all answers have four times as much")
		gate.safe.Store(each)
		f.Recheck()
		for _, c := range all {
			for n := range int32(each) {
				corr, body := c.answer()
				require.Equal(t, n, corr)
				require.True(t, bytes.Contains(body, record))
			}
		}
		eventually(t, "the memory is free", func() bool { held, _ := f.p.pool.Buffered(); return held == 0 })
	})
}
