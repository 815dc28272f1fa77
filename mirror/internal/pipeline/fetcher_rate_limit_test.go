package pipeline

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ratelimit"
)

// The limit leaves room for everything here, so only the order shows.
func TestBacklogsAndLivePartitionsTakeTurns(t *testing.T) {
	p, now := flowing(t).Pipeline, time.Now()
	p.ws.Limit.Set(ratelimit.Rates{CaughtUp: 4 << 20, All: 4 << 20}, now)
	c := pacer{reader: ratelimit.Reader{Limiter: &p.ws.Limit}}
	next := func(ranks ...rateClass) (order []int) {
		now = now.Add(time.Second)
		var list []fetchPart
		for i, r := range ranks {
			list = append(list, fetchPart{p: p, index: i, spec: fetchSpec{class: r}})
		}
		list, _ = c.admit(list, time.Second, 16<<20, now)
		for _, a := range list {
			order = append(order, a.index)
		}
		c.chargeResponse(list, 0, now) // the first one has filled the response
		return order
	}
	for _, want := range [][]int{{0, 2, 3}, {1}, {2, 3, 0}, {1}, {3, 0, 2}} {
		require.Equal(t, want, next(classBacklog, classCaughtUp, classBacklog, classBacklog))
		require.EqualValues(t, 1<<20, c.permit.MaxBytes)
	}
	require.False(t, p.Snapshot().Limited)
	require.Equal(t, []int{1, 2}, next(classBacklog, classCaughtUp, classUrgent))
	require.EqualValues(t, 16<<20, c.permit.MaxBytes)

	p.ws.Limit.Set(ratelimit.Rates{}, now)
	require.Equal(t, []int{0, 1, 2}, next(classBacklog, classCaughtUp, classUrgent))
}
