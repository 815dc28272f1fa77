//go:build unix

package worlds

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The old cluster's ledger hears of the topics only after the first switch, but they are not in their first copy.
func TestR9OffsetsWaitForOutputOnTheFirstWayBack(t *testing.T) {
	runTwoParts(t, 2, 1, 10*time.Millisecond, func(s *twoParts) {
		const input, output = "t0", "t1"
		var mended atomic.Bool
		s.old.ControlKey(kmsg.Produce.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
			s.old.KeepControl()
			for _, to := range r.(*kmsg.ProduceRequest).Topics {
				copied := protocol.Batch(to.Partitions[0].Records).ProducerID() < -1
				if !copied || mended.Load() {
					continue
				}
				// Until the test mends it, the mirror can't copy the output. A request names a topic by its name or by its id.
				if to.Topic == output || to.TopicID == s.old.TopicInfo(output).TopicID {
					return nil, io.EOF, true
				}
			}
			return nil, nil, false
		})
		ctx, stop := context.WithCancel(s.Context())
		var writing sync.WaitGroup
		defer writing.Wait()
		defer stop()
		require.NoError(s, s.producer.ProduceSync(ctx, &kgo.Record{Topic: input}).FirstErr())
		writing.Go(func() {
			for backoff.Sleep(ctx, 20*time.Millisecond) {
				assert.NoError(s, s.producer.ProduceSync(s.Context(), &kgo.Record{Topic: output}).FirstErr())
			}
		})
		s.switches(false)
		var read kadm.Offsets
		read.AddOffset(input, 0, 2, -1)
		require.NoError(s, kadm.NewClient(s.producer).CommitAllOffsets(ctx, "readers", read))

		time.Sleep(25 * time.Second)
		require.EqualValues(s, 1, s.old.GroupInfo("readers").Commits[input][0].Offset)
		mended.Store(true)
		time.Sleep(25 * time.Second)
		require.EqualValues(s, 2, s.old.GroupInfo("readers").Commits[input][0].Offset)
	})
}
