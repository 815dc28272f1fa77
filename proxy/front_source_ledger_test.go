package proxy

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// hop counts what a front does for one client.
type hop struct {
	sessions, sockets int64
	buffers           map[int16]bool // the keys of the requests that don't stream
	allocs            [2]float64     // of the whole process, for a Produce and for a Fetch
}

// A Produce and a Fetch take the same way as through the front of a plain mirror. Only a producer's id is looked at, because
// its cluster may get mirror topics later (M24).
func TestFrontAtTwoSitesDoesNoMoreWork(t *testing.T) {
	one, two := hopThrough(t, false), hopThrough(t, true)
	require.False(t, two.buffers[protocol.KeyProduce] || two.buffers[protocol.KeyFetch])
	one.buffers[protocol.KeyInitProducerID] = true
	require.Equal(t, one, two)
}

func hopThrough(t *testing.T, twoSites bool) hop {
	produced, fetched := &kmsg.ProduceResponse{Version: 12}, &kmsg.FetchResponse{Version: 12}
	answers := map[int16][]byte{protocol.KeyProduce: produced.AppendTo([]byte{0}), protocol.KeyFetch: fetched.AppendTo([]byte{0})}
	broker := scriptedBroker(t, serveFrames(func(h protocol.RequestHeader, _ []byte) []byte { return answers[h.Key] }))
	source := Source{Bootstrap: []string{broker}, ClientOptions: noOwnClient()}
	if twoSites {
		source.View, source.Writer = emptyLedger(t), new(ledger.Writer)
	}
	opts := testOptions(broker)
	opts.Listeners[0].Cutover = "m"
	opts.Sources = map[string]Source{"m": source}
	opts.ClientOptions = noOwnClient()
	opts.View = emptyLedger(t)
	p, err := New(opts)
	require.NoError(t, err)
	defer runProxy(t, p)()
	f := p.Front("m")
	f.UseLedger(new(ledger.Writer))
	f.Open(epoch.SideSource, 0)

	c, h := dialRaw(t, p), hop{buffers: map[int16]bool{}}
	batch := kmsg.ProduceRequestTopic{Topic: "orders", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: make([]byte, 1000)}}}
	for i, req := range []kmsg.Request{
		&kmsg.ProduceRequest{Version: 12, Acks: -1, Topics: []kmsg.ProduceRequestTopic{batch}}, &kmsg.FetchRequest{Version: 12},
	} {
		frame := request(req.Key(), req.GetVersion(), 1, nil, req.AppendTo(nil))
		answer := answerFrame(1, answers[req.Key()])
		h.allocs[i] = testing.AllocsPerRun(500, func() {
			c.send(frame)
			_, err := io.ReadFull(c.r, answer)
			require.NoError(t, err)
		})
	}
	h.sessions, h.sockets = p.open.Load(), p.pool.Connections()
	for key := range int16(kmsg.MaxKey + 1) {
		if f.routing.Load().route.handler.Intercepts(protocol.RequestHeader{Key: key}) {
			h.buffers[key] = true
		}
	}
	return h
}

// emptyLedger returns the view of a cluster that clients have never left, so that it has no mirror topic.
func emptyLedger(t *testing.T) *ledger.View {
	c, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(ledger.Partitions, ledger.Topic))
	require.NoError(t, err)
	defer c.Close()
	v, err := ledger.ReadOnce(t.Context(), ledger.ViewOptions{Client: []kgo.Opt{kgo.SeedBrokers(c.ListenAddrs()...)}})
	require.NoError(t, err)
	return v
}
