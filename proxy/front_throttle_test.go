package proxy

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const throttleTime = 10 * time.Second

// quotaBroker responds to each Produce at once. If it throttles, it then reads nothing from that connection, as Kafka does.
type quotaBroker struct {
	addr      string
	throttles atomic.Bool
	writes    atomic.Int32
}

func newQuotaBroker(t testing.TB) *quotaBroker {
	b, over := &quotaBroker{}, t.Context().Done()
	b.addr = scriptedBroker(t, func(c net.Conn) {
		for {
			frame, err := readFrame(c)
			if err != nil {
				return
			}
			h, _ := protocol.ParseRequestHeader(frame)
			answer, muted := kmsg.ProduceResponse{Version: h.Version}, time.Duration(0)
			b.writes.Add(1)
			if b.throttles.Load() {
				muted, answer.ThrottleMillis = throttleTime, int32(throttleTime.Milliseconds())
			}
			head := protocol.AppendResponseHeader(nil, h.Key, h.Version, h.CorrelationID)
			if _, err := c.Write(answerFrame(h.CorrelationID, answer.AppendTo(head[4:]))); err != nil {
				return
			}
			select {
			case <-time.After(muted):
			case <-over:
				return
			}
		}
	})
	return b
}

type quotaRig struct {
	*Front
	src, dst *quotaBroker
	c        *rawClient
	version  int16
}

func throttlingFront(t testing.TB, version int16, rules *waves.Rules) *quotaRig {
	r := &quotaRig{src: newQuotaBroker(t), dst: newQuotaBroker(t), version: version}
	r.src.throttles.Store(true)
	r.Front = testProxy(t, "", func(o *Options) {
		o.Listeners[0].Cutover = "m"
		o.Bootstrap = []string{r.dst.addr}
		o.Sources = map[string]Source{"m": {Bootstrap: []string{r.src.addr}, ClientOptions: noOwnClient()}}
		o.Dial, o.ClientOptions = nil, noOwnClient()
	}).Front("m")
	r.SetRules(rules)
	r.Open(epoch.SideSource, 0)
	r.c = dialRaw(t, r.p)
	return r
}

// produce sends requests without waiting for responses.
func (r *quotaRig) produce(corrs ...int32) {
	q := kmsg.ProduceRequest{Version: r.version, Acks: -1, Topics: []kmsg.ProduceRequestTopic{{Topic: "logs"}}}
	var frames []byte
	for _, corr := range corrs {
		frames = slices.Concat(frames, request(protocol.KeyProduce, r.version, corr, []byte("backfill"), q.AppendTo(nil)))
	}
	r.c.send(frames)
}

func (r *quotaRig) answered(t testing.TB, corrs ...int32) {
	for _, want := range corrs {
		got, _ := r.c.answer()
		require.Equal(t, want, got)
	}
}

func inASecond(t testing.TB, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	return f(ctx)
}

func TestAThrottledProducerHoldsNoFenceUpW7(t *testing.T) {
	for _, version := range []int16{3, 8, 9, 12} {
		bubble.Sub(t, fmt.Sprint("version ", version), func(t *bubble.T) {
			r := throttlingFront(t, version, nil)
			r.produce(1)
			r.answered(t, 1)
			r.produce(2, 3, 4)
			r.answered(t, 2)
			time.Sleep(time.Second)
			require.Empty(t, r.Holdup())
			require.NoError(t, inASecond(t, r.Fence))

			time.Sleep(2 * throttleTime)
			require.EqualValues(t, 2, r.src.writes.Load(), "the source gets no write behind the fence")
			r.Open(epoch.SideSource, 0)
			r.answered(t, 3, 4)
			require.EqualValues(t, 4, r.src.writes.Load(), "each write arrives once")
		})
	}
}

func TestAThrottledProducerMovesAtOnce(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := throttlingFront(t, 8, nil)
		r.produce(1)
		r.answered(t, 1)
		r.clusterOn(epoch.SideDestination).topology.snap.Store(&topoSnap{common: &versionRanges{}}) // so the connection stays open
		r.produce(2, 3)
		require.NoError(t, inASecond(t, r.Fence))
		moved := time.Now()
		r.Open(epoch.SideDestination, 0)
		r.answered(t, 2, 3)
		require.Less(t, time.Since(moved), throttleTime/2, "the destination has not throttled it")
		time.Sleep(2 * throttleTime)
		require.Equal(t, [2]int32{1, 2}, [2]int32{r.src.writes.Load(), r.dst.writes.Load()})
	})
}

func TestWritesBehindAThrottleAreNamedW7(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := throttlingFront(t, 8, nil)
		r.produce(1, 2) // both pass before anything tells of the quota
		r.answered(t, 1)
		require.Regexp(t, `throttles client "backfill" at \S+ which is over its quota \(producer_byte_rate`, r.Holdup())
		require.Error(t, inASecond(t, r.Fence))
		require.Contains(t, r.Holdup(), "backfill")
		r.answered(t, 2)
		require.Empty(t, r.Holdup())
		require.NoError(t, inASecond(t, r.Fence))
	})
}

func TestAFenceNamesTheClientThatItWaitsFor(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		r.sendSlow(c, produceFrame(slow, 0))
		time.Sleep(time.Second)
		require.Empty(t, r.Holdup(), "a write with acks=0 never has an answer")
		require.Error(t, inASecond(t, r.Fence))
		require.Contains(t, r.Holdup(), "has not answered the writes of client")
	})
}

func TestSettleWaitsOnlyForWhatMayMoveW30(t *testing.T) {
	for name, row := range map[string]struct {
		before *waves.Rules
		closed string
		waits  bool
	}{
		"another topic moves":       {&waves.Rules{Siblings: true}, "orders", false},
		"its topic moves":           {&waves.Rules{Siblings: true}, "logs", true},
		"its topics were not noted": {nil, "orders", true},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			r := throttlingFront(t, 8, row.before)
			r.produce(1, 2)
			r.answered(t, 1)
			r.SetRules(&waves.Rules{Siblings: true, Topics: map[string]waves.ClosedTopic{row.closed: {Mirror: "other"}}})
			require.Equal(t, row.waits, inASecond(t, r.Settle) != nil)
			r.answered(t, 2)
			require.NoError(t, inASecond(t, r.Settle))
		})
	}
}

func TestThrottleOfAResponseWithAddresses(t *testing.T) {
	for _, millis := range []int32{0, 250} {
		answer := kmsg.ProduceResponse{Version: 12, ThrottleMillis: millis, Brokers: []kmsg.ProduceResponseBroker{{Host: "b", Port: 9092}}}
		require.Equal(t, time.Duration(millis)*time.Millisecond, throttleOf(12, answer.AppendTo(nil)))
	}
}
