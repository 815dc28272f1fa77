package ledger

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestNotesShareARequestToEachBroker(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c := newFake(t)
		c.ensure()
		ctx, v := c.ctx(), c.view(ViewOptions{})
		w, s := c.writer(v), Declare[string]("s", PerPartition, "")
		var requests atomic.Int32
		c.fake.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
			requests.Add(1)
			return nil, nil, false
		})
		put := func(value string) int32 {
			notes := make([]*Note, 500)
			for i := range notes {
				notes[i] = s.New(fmt.Sprint("orders/", i), value)
			}
			requests.Store(0)
			require.NoError(t, w.PutNotes(ctx, notes...))
			for _, n := range notes {
				got, err := s.Value(v, n.ID)
				require.NoError(t, err)
				require.Equal(t, value, got)
			}
			return requests.Load()
		}
		put("the leaders are not known yet")
		require.LessOrEqual(t, put("a"), int32(3))

		require.NoError(t, c.fake.MoveTopicPartition(Topic, 7, (c.fake.LeaderFor(Topic, 7)+1)%3))
		require.LessOrEqual(t, put("b"), int32(4), "only the partition that has moved is written again")
		require.Greater(t, put(strings.Repeat("c", 30<<10)), int32(3), "a request is bounded")
	})
}
