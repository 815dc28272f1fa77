package proxy

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

func TestHurriedDrainWaitsForAllButPolls(t *testing.T) {
	proxytest.LeakCheck(t)
	got, answer := make(chan struct{}), make(chan struct{})
	opts := testOptions(scriptedBroker(t, serveFrames(func(h protocol.RequestHeader, f []byte) []byte {
		if h.CorrelationID == 50 {
			got <- struct{}{}
			<-answer
		}
		return sumAnswer(h, f)
	})))
	opts.Limits.DrainTimeout, opts.Limits.DrainDelay = time.Hour, time.Hour
	p, err := New(opts)
	require.NoError(t, err)
	stop := runProxy(t, p)
	polling, busy := dialRaw(t, p), dialRaw(t, p)
	polling.send(request(protocol.KeyFetch, 4, 50, nil, nil))
	busy.send(request(keyHeartbeat, 0, 50, nil, nil))
	<-got
	<-got
	p.Hurry()
	var stopped sync.WaitGroup
	stopped.Go(stop)
	require.Empty(t, polling.ended())
	close(answer)
	corr, _ := busy.answer()
	require.EqualValues(t, 50, corr)
	stopped.Wait()
	require.Equal(t, 2, closedFor(p, ReasonDraining))
}
