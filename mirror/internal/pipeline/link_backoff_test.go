package pipeline

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyALastingQueueOfManyConnectionsCounts(t *testing.T) {
	const rtt, least = 50 * time.Millisecond, 300 * time.Millisecond
	for name, c := range map[string]struct {
		busy, responses int
		delay           time.Duration
		want            bool
	}{
		"a lasting queue":        {busy: 2 * harmlessConns, responses: queuedInARow, delay: 2 * least, want: true},
		"a pause of the broker":  {busy: 2 * harmlessConns, responses: queuedInARow - 1, delay: 2 * least},
		"few connections":        {busy: harmlessConns, responses: queuedInARow, delay: 2 * least},
		"storage that is slow":   {busy: 2 * harmlessConns, responses: queuedInARow, delay: least},
		"a slightly longer wait": {busy: 2 * harmlessConns, responses: queuedInARow, delay: least + queuedAfter},
	} {
		t.Run(name, func(t *testing.T) {
			l := &link{behind: c.busy}
			now := time.Now()
			queues := false
			for range 3 {
				l.showsQueue(least, rtt, now)
				for range c.responses {
					queues = l.showsQueue(c.delay, rtt, now) || queues
				}
			}
			require.Equal(t, c.want, queues)
		})
	}
}

func TestConnectionsAreHalvedOnceForEachTroubleAndComeBack(t *testing.T) {
	l := &link{behind: farLanes}
	sent := time.Now()
	now := sent.Add(time.Second)
	require.True(t, l.giveWay(farLanes, sent, now))
	require.False(t, l.giveWay(farLanes, sent, now), "the request was sent before the back-off")
	require.Equal(t, farLanes/2, l.allowed())
	require.True(t, l.giveWay(farLanes/2, now, now))
	require.Equal(t, farLanes/4, l.allowed())

	l.regrow(now.Add(backOffFor - time.Second))
	require.Equal(t, farLanes/4, l.allowed())
	l.regrow(now.Add(backOffFor))
	require.Equal(t, farLanes/2, l.allowed())
	l.regrow(now.Add(backOffFor + 3*regrowEvery))
	require.Equal(t, maxBusyConns, l.allowed())
}
