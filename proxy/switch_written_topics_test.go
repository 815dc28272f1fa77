package proxy

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func TestW36AWatchBeginsWithTheWritesUnderWay(t *testing.T) {
	produce := func(corr int32, acks int16, topic string) []byte {
		q := kmsg.ProduceRequest{Version: 3, Acks: acks, Topics: []kmsg.ProduceRequestTopic{{Topic: topic}}}
		return request(protocol.KeyProduce, 3, corr, nil, q.AppendTo(nil))
	}
	for name, row := range map[string]struct {
		frame     []byte
		gone, all bool
	}{
		"acks=all":              {frame: produce(slow, -1, "under way")},
		"acks=0":                {frame: produce(slow, 0, "under way")},
		"acks=0 before a Fetch": {frame: slices.Concat(produce(slow, 0, "under way"), fetchFrame(slow))},
		"client gone":           {frame: produce(slow, 0, "under way"), gone: true, all: true},
		"a new topic":           {frame: request(int16(kmsg.CreateTopics), 2, slow, nil, nil), all: true},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			r, c := openFront(t)
			c.send(produce(2, 1, "answered"))
			c.hears(2, "source")
			r.sendSlow(c, row.frame)
			if row.gone {
				c.Close()
				eventually(t, "closed", func() bool { return r.Seen().Connections == 0 })
			}
			end, endOther := r.p.WatchWrites(epoch.SideSource), r.p.WatchWrites(epoch.SideDestination)
			later := r.client("source")
			later.send(produce(3, 1, "later"))
			later.hears(3, "source")

			want := ledger.Touched{All: row.all}
			want.Add(ledger.HashTopic([]byte("under way")))
			want.Add(ledger.HashTopic([]byte("later")))
			require.Equal(t, want, end())
			require.Empty(t, endOther().Topics)
		})
	}
}
