package virtual

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// growingCopy is a mirrored partition that begins with four records and a checkpoint.
type growingCopy struct {
	*bench
	*proxytest.History
}

func newGrowingCopy(t *testing.T, markers int64) growingCopy {
	b := newBench(t)
	c := growingCopy{b, proxytest.NewHistory(t, b.Broker.Part("m", 0))}
	c.Append(4, 0)
	c.storeCheckpoint(markers)
	return c
}

func (c growingCopy) storeCheckpoint(markers int64) {
	cp := c.Checkpoint()
	cp.Position, cp.LastEpoch = cp.V+markers, c.SourceEpoch
	c.Mirror("m", 0, c.Log).Checkpoint = cp
}

func (c growingCopy) publishTail() {
	c.Mirror("m", 0, c.Log).Live.Publish(ledger.Tail{VEnd: c.VEnd, Position: c.VEnd, PEnd: c.PEnd, EverShown: c.VEnd, Gen: c.Gen()})
}

func (c growingCopy) denyReads() {
	c.Broker.Deny["m"] = map[int16]int16{protocol.KeyFetch: kerr.TopicAuthorizationFailed.Code}
}

// overtake runs f while the broker's next response is on its way.
func (c growingCopy) overtake(f func()) {
	c.roundTrip = time.Millisecond
	c.onWait = func() {
		c.onWait, c.Part.HW = nil, c.Part.End()
		f()
	}
}

func (c growingCopy) endsAt(want int64) {
	c.t.Helper()
	a := offsetsOf(c.bench, 7, protocol.TimestampLatest)
	require.NoError(c.t, kerr.ErrorForCode(a.ErrorCode))
	require.Equal(c.t, want, a.Offset)
}

func TestH34ACheckpointOvertakesTheResponse(t *testing.T) {
	for name, mayRead := range map[string]bool{"a consumer": true, "a monitor that may only describe": false} {
		t.Run(name, func(t *testing.T) {
			c := newGrowingCopy(t, 1)
			if !mayRead {
				c.denyReads()
			}
			c.endsAt(5)
			c.overtake(func() { c.Append(2, 1); c.storeCheckpoint(1) })
			c.endsAt(5)
			c.Part.HW = -1
			c.endsAt(8)
		})
	}
}

func TestH34TheTailOvertakesTheResponse(t *testing.T) {
	c := newGrowingCopy(t, 0)
	c.denyReads()
	c.Append(2, 0)
	c.publishTail()
	c.endsAt(6)
	c.overtake(func() { c.Append(2, 0); c.publishTail() })
	c.endsAt(6)
}

func TestH34ACheckpointIsAheadOfTheFollowers(t *testing.T) {
	ahead := func(t *testing.T, markers int64) growingCopy {
		c := newGrowingCopy(t, markers)
		c.endsAt(4 + markers)
		c.Part.HW = c.Part.End()
		c.Append(2, markers)
		c.storeCheckpoint(markers)
		return c
	}
	t.Run("without markers", func(t *testing.T) { ahead(t, 0).endsAt(4) })
	t.Run("with markers", func(t *testing.T) {
		c := ahead(t, 1)
		require.Equal(t, retryLater, offsetsOf(c.bench, 7, protocol.TimestampLatest).ErrorCode)
		c.Part.HW = -1
		c.endsAt(8)
	})
	t.Run("a follower is elected, and the records are lost", func(t *testing.T) {
		c := ahead(t, 1)
		c.Part.Truncate(1)
		c.Part.SetLeaderEpoch(c.Part.Epoch + 1)
		c.endsAt(4)
	})
}

func TestH34InstancesAgreeAfterAnUnnoticedElection(t *testing.T) {
	c := newGrowingCopy(t, 0)
	c.Append(2, 0)
	c.Part.SetLeaderEpoch(c.Part.Epoch + 1)
	c.Append(3, 0)
	c.endsAt(6)
	c.publishTail() // now this is the owner, to which the broker has confirmed the hidden batch
	c.endsAt(6)
}

func TestH34AnElectionLowersNoEndForAClientThatMayOnlyDescribe(t *testing.T) {
	c := newGrowingCopy(t, 0)
	c.denyReads()
	c.Append(2, 0)
	c.publishTail()
	c.endsAt(6)
	c.Part.SetLeaderEpoch(c.Part.Epoch + 1)
	c.endsAt(6)
}
