package proxy

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func TestAFrontWakesAProducerThatHangsAtItsOffsets(t *testing.T) {
	addOffsets := func(version int16, corr int32) []byte {
		return request(protocol.KeyAddOffsetsToTxn, version, corr, nil, (&kmsg.AddOffsetsToTxnRequest{
			Version:         version,
			TransactionalID: "t",
			Group:           "g",
		}).AppendTo(nil))
	}
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		c.send(addOffsets(1, 2)) // not librdkafka
		c.hears(2, "source")
		time.Sleep(2 * wakeAfter)

		c.send(addOffsets(0, 3)) // another request follows in time
		c.hears(3, "source")
		time.Sleep(wakeAfter - time.Second)
		c.send(request(keyHeartbeat, 0, 4, nil, nil))
		c.hears(4, "source")
		time.Sleep(2 * wakeAfter)

		r.sendSlow(c, addOffsets(0, slow)) // the time counts from the response
		time.Sleep(2*wakeAfter + time.Second)
		r.src.release()
		c.hears(slow, "source")
		answered := time.Now()
		require.Empty(t, c.ended())
		require.InDelta(t, wakeAfter.Seconds(), time.Since(answered).Seconds(), 0.1)
	})
}
