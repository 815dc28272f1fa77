package conns

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// looks starts a broker with n partitions at leader epoch 0. Partition p ends at
// p and is stable up to half of that. An error of onList closes the connection.
func looks(t *testing.T, n int32, onList func(*kmsg.ListOffsetsRequest) error) (*OffsetLookups, string) {
	c := fakekafka.Start(t, kfake.NumBrokers(1))
	c.ControlKey(int16(kmsg.ListOffsets), func(req kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		r := req.(*kmsg.ListOffsetsRequest)
		if onList != nil {
			if err := onList(r); err != nil {
				return nil, err, true
			}
		}
		resp := r.ResponseKind().(*kmsg.ListOffsetsResponse)
		for _, topic := range r.Topics {
			rt := kmsg.ListOffsetsResponseTopic{Topic: topic.Topic}
			for _, p := range topic.Partitions {
				a := kmsg.ListOffsetsResponseTopicPartition{Partition: p.Partition}
				switch {
				case topic.Topic != "t" || p.Partition >= n:
					a.ErrorCode = kerr.UnknownTopicOrPartition.Code
				case p.CurrentLeaderEpoch > 0:
					a.ErrorCode = kerr.UnknownLeaderEpoch.Code
				case p.Timestamp == -2: // the log start
				case r.IsolationLevel == 1:
					a.Offset = int64(p.Partition) / 2
				default:
					a.Offset = int64(p.Partition)
				}
				rt.Partitions = append(rt.Partitions, a)
			}
			resp.Topics = append(resp.Topics, rt)
		}
		return resp, nil, true
	})
	pool := NewPool((&kconn.Dialer{RequestTimeout: time.Minute}).Init())
	t.Cleanup(pool.Close)
	return NewOffsetLookups(pool), c.ListenAddrs()[0]
}

// asks is how many partitions a request asks for.
func asks(r *kmsg.ListOffsetsRequest) (n int) {
	for i := range r.Topics {
		n += len(r.Topics[i].Partitions)
	}
	return n
}

// Look-ups that arrive while a request is in flight share the next request, and each gets its own result. End offsets and stable offsets
// have separate queues.
func TestEndsAreAskedTogether(t *testing.T) {
	const n = 300
	for name, stable := range map[string]bool{"end": false, "stable offset": true} {
		t.Run(name, func(t *testing.T) {
			var requests atomic.Int32
			first, release := make(chan struct{}), make(chan struct{})
			e, addr := looks(t, n, func(*kmsg.ListOffsetsRequest) error {
				if requests.Add(1) == 1 {
					close(first)
					<-release
				}
				return nil
			})
			kind := lookupKind{addr, Latest}
			if stable {
				kind.which = logread.Stable
			}
			var wg sync.WaitGroup
			ask := func(p, epoch int32) {
				off, err := e.lookUp(t.Context(), kind, partkey.Of("t", p), epoch)
				want := int64(p)
				if stable {
					want /= 2
				}
				if epoch > 0 {
					require.ErrorIs(t, err, kerr.UnknownLeaderEpoch)
					return
				}
				require.NoError(t, err)
				require.Equal(t, want, off)
			}
			wg.Go(func() { ask(0, 0) })
			<-first
			for p := range int32(n) {
				wg.Go(func() { ask(p, p%7&^1) }) // some under an epoch that the broker doesn't know
			}
			require.Eventually(t, func() bool { return e.queueLen(kind) == n }, time.Minute, 2*time.Millisecond, "all wait")
			close(release)
			wg.Wait()
			require.Equal(t, int32(2), requests.Load())
			// The same partition twice can't be asked for in one request.
			for range 3 {
				wg.Go(func() { ask(5, 0) })
			}
			wg.Wait()
			require.Empty(t, e.queues)
		})
	}
}

// A request for many that breaks the connection says nothing about one: each is
// asked alone.
func TestEndsAreAskedAloneAfterAnError(t *testing.T) {
	e, addr := looks(t, 40, func(r *kmsg.ListOffsetsRequest) error {
		if asks(r) > 1 {
			return errors.New("hang up")
		}
		return nil
	})
	var wg sync.WaitGroup
	for p := range int32(40) {
		wg.Go(func() {
			off, err := e.ListOffset(t.Context(), addr, "t", p, 0, Latest)
			require.NoError(t, err)
			require.Equal(t, int64(p), off)
		})
	}
	wg.Wait()
}

// Borrowing a connection for long must not delay a look-up, because all look-ups in the queue would wait.
func TestEndsDontWaitForConnections(t *testing.T) {
	e, addr := looks(t, 2, nil)
	for range lookupConns {
		done, err := e.pool.acquireSlot(t.Context(), addr)
		require.NoError(t, err)
		defer done()
	}
	off, err := e.ListOffset(t.Context(), addr, "t", 1, 0, Latest)
	require.NoError(t, err)
	require.Equal(t, int64(1), off)
}

// A protected partition recovers while a rebuild or a thousand first copies have all turns.
func TestLookUpsWaitOnlyForTheirOwnPriority(t *testing.T) {
	e, addr := looks(t, 2, nil)
	for _, level := range []priority.Level{priority.Ordinary, priority.CatchingUp} {
		for range lookupConns {
			done, err := e.pool.acquireSlot(priority.With(t.Context(), level), addr)
			require.NoError(t, err)
			defer done()
		}
	}
	ctx, cancel := context.WithTimeout(priority.With(t.Context(), priority.Protected), time.Minute)
	defer cancel()
	require.NoError(t, e.pool.Share(ctx, addr, func(b Broker) error {
		_, err := ListOffset(ctx, b, "t", 1, 0, Latest)
		return err
	}))
}

// Callers that give up, whoever's turn it is, leave nobody behind.
func TestEndsCallersGiveUp(t *testing.T) {
	e, addr := looks(t, 50, func(*kmsg.ListOffsetsRequest) error {
		time.Sleep(time.Duration(rand.IntN(1000)) * time.Microsecond)
		return nil
	})
	var wg sync.WaitGroup
	for i := range 1000 {
		patient := i%3 == 0
		p := int32(i % 50)
		wg.Go(func() {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if !patient {
				time.AfterFunc(time.Duration(rand.IntN(3000))*time.Microsecond, cancel)
			}
			off, err := e.ListOffset(ctx, addr, "t", p, 0, Latest)
			if err == nil {
				require.Equal(t, int64(p), off)
				return
			}
			require.False(t, patient, "%v", err)
			require.ErrorIs(t, err, context.Canceled)
		})
	}
	wg.Wait()
	require.Empty(t, e.queues)
}

// A caller that gives up in the moment its turn comes passes it on.
func TestEndsTurnIsPassedOn(t *testing.T) {
	e, addr := looks(t, 3, nil)
	kind := lookupKind{addr, Latest}
	for range 20 {
		require.True(t, e.enqueue(kind, &offsetLookup{k: partkey.Of("t", 0)}))
		require.Len(t, e.takeBatch(kind), 1) // its request is on its way
		gone, leave := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { _, _ = e.lookUp(gone, kind, partkey.Of("t", 1), 0) })
		require.Eventually(t, func() bool { return e.queueLen(kind) == 1 }, time.Minute, 2*time.Millisecond, "one waits")
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			off, err := e.lookUp(ctx, kind, partkey.Of("t", 2), 0)
			require.NoError(t, err)
			require.Equal(t, int64(2), off)
		})
		require.Eventually(t, func() bool { return e.queueLen(kind) == 2 }, time.Minute, 2*time.Millisecond, "two wait")
		leave()
		e.mu.Lock()
		if l := e.queues[kind]; l.waiting[0].k.Partition == 1 { // it has not left yet
			close(l.waiting[0].turn)
			e.mu.Unlock()
		} else {
			e.mu.Unlock()
			e.passTurn(kind)
		}
		wg.Wait()
		require.Empty(t, e.queues)
	}
}
