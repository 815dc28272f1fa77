package ownership

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

const half = ledger.Partitions / 2

func urgent() MemberOptions {
	return MemberOptions{SessionTimeout: DefaultSessionTimeout, Urgent: func() bool { return true }}
}

// sharing returns two members that have half each, and a cluster that doesn't respond until the time in stalls.
func sharing(t *bubble.T, first MemberOptions) (a, b *ownerRun, stalls *atomic.Int64) {
	fake, stalls := fakekafka.Start(t, kfake.NumBrokers(1)), &atomic.Int64{}
	require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakekafka.ClientAt(t, fake.ListenAddrs())), 0))
	for _, key := range []kmsg.Key{kmsg.Heartbeat, kmsg.OffsetCommit} {
		fake.ControlKey(int16(key), func(kmsg.Request) (kmsg.Response, error, bool) {
			if left := time.Until(time.Unix(0, stalls.Load())); left > 0 {
				fake.SleepControl(func() { time.Sleep(left) })
			}
			return nil, nil, false
		})
	}
	a = startOwner(t, fake.ListenAddrs(), "beats", first)
	b = startOwner(t, fake.ListenAddrs(), "beats", urgent())
	a.until(t, count(half))
	b.until(t, count(half))
	time.Sleep(5 * time.Second)
	return a, b, stalls
}

// takeOver cuts a off until b has all, and returns how long that took.
func takeOver(t *bubble.T, a, b *ownerRun) time.Duration {
	began := time.Now()
	a.valve.SetDown(true)
	b.until(t, count(ledger.Partitions))
	took := time.Since(began)
	a.valve.SetDown(false)
	b.until(t, count(half))
	a.until(t, func(owned []int32) bool { return len(owned) == half && !slices.Contains(b.Owned(), owned[0]) })
	time.Sleep(5 * time.Second)
	return took
}

func TestM30ASilentMemberIsEvictedEverLater(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := sharing(t, urgent())
		for _, want := range []float64{1.5, 3, 6, 10} {
			require.InDelta(t, want, takeOver(t, a, b).Seconds(), 0.6)
		}
		time.Sleep(resetMissesAfter)
		require.InDelta(t, 1.5, takeOver(t, a, b).Seconds(), 0.6)
	})
}

func TestM30AMemberWithoutBeatsKeepsItsSession(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b, _ := sharing(t, MemberOptions{SessionTimeout: DefaultSessionTimeout})
		require.Greater(t, takeOver(t, a, b), DefaultSessionTimeout*2/3)
	})
}

func TestM30AStalledCoordinatorCostsNoPartition(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b, stalls := sharing(t, urgent())
		changes := []<-chan struct{}{a.Changes(), b.Changes()}
		for _, lasts := range []time.Duration{time.Second, 3 * time.Second, 9 * time.Second} {
			stalls.Store(time.Now().Add(lasts).UnixNano())
			time.Sleep(lasts + 10*time.Second)
			for _, changed := range changes {
				select {
				case <-changed:
					t.Fatalf("partitions changed hands in a stall of %v", lasts)
				default:
				}
			}
		}
	})
}

func TestM30AMemberThatHasSleptAsksFirst(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, _, _ := sharing(t, urgent())
		a.GroupMember.mu.Lock()
		a.awake = a.awake.Add(-minAllowedMisses * beatInterval)
		healthy := a.healthy()
		a.GroupMember.mu.Unlock()
		require.False(t, healthy)
		time.Sleep(time.Second)
		require.Len(t, a.Owned(), half)
	})
}

func TestM30ALateBeatIsGivenUpOnlyForAnotherCoordinator(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const late = 3 * time.Second
		fake := fakekafka.Start(t, kfake.NumBrokers(1))
		fake.ControlKey(int16(kmsg.OffsetCommit), func(q kmsg.Request) (kmsg.Response, error, bool) {
			fake.KeepControl()
			fake.SleepControl(func() { time.Sleep(late) })
			return &kmsg.OffsetCommitResponse{Version: q.GetVersion(), Topics: []kmsg.OffsetCommitResponseTopic{{
				Partitions: []kmsg.OffsetCommitResponseTopicPartition{{ErrorCode: kerr.RebalanceInProgress.Code}},
			}}}, nil, true
		})
		versions := kgo.MaxVersions(kversion.V2_8_0())
		b := &beatClient{
			cl:           fakekafka.ClientAt(t, fake.ListenAddrs(), versions),
			lookupClient: fakekafka.ClientAt(t, fake.ListenAddrs(), versions),
			group:        "g",
			topic:        "t",
		}
		_, err := b.exchange(t.Context(), beat{}, 1, 0)
		require.ErrorIs(t, err, kerr.RebalanceInProgress, "the answer has come, so its connection has lasted")
		b.node++
		began := time.Now()
		_, err = b.exchange(t.Context(), beat{}, 1, 0)
		require.ErrorIs(t, err, context.Canceled)
		require.Less(t, time.Since(began), lateAfter+beatInterval)
		time.Sleep(late)
	})
}
