//go:build unix

package worlds

import (
	"bytes"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// These tests count what clients wait for after a switch's decision.

// counting calls see for each request that a cluster gets during f.
func (s *twoParts) counting(see func(cluster string, r kmsg.Request), f func()) {
	set := func(see func(string, kmsg.Request)) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.see = see
	}
	set(see)
	defer set(nil)
	f()
}

func TestTheStopsOfALedgerPartitionShareOneWrite(t *testing.T) {
	runTwoParts(t, 10, 30, 10*time.Millisecond, func(s *twoParts) {
		time.Sleep(checkpointed)
		s.write(100)
		var stops, with, apart int
		s.counting(func(cluster string, r kmsg.Request) {
			q, ok := r.(*kmsg.ProduceRequest)
			if !ok || cluster != "new" {
				return
			}
			batch := q.Topics[0].Partitions[0].Records
			notes := bytes.Count(batch, []byte(`"stop":{`))
			if bytes.Contains(batch, []byte(`"state":"STOPPED"`)) {
				stops, with = stops+1, with+notes
			} else {
				apart += notes
			}
		}, func() { s.switches(false) })
		assert.LessOrEqual(s, stops, ledger.Partitions)
		assert.Equal(s, [2]int{2 * 300, 0}, [2]int{with, apart}, "the groups' notes with the stops, and apart from them")
	})
}

func TestValidatingAPositionAfterASwitchTakesOneRequest(t *testing.T) {
	runTwoParts(t, 1, 1, 10*time.Millisecond, func(s *twoParts) {
		s.switches(false)
		s.write(1)
		s.settle(true)
		validate := func() (lookups int) {
			s.counting(func(_ string, r kmsg.Request) {
				if q, ok := r.(*kmsg.ListOffsetsRequest); ok && q.Topics[0].Topic == "t0" {
					lookups++
				}
			}, func() {
				for range 20 {
					a, err := (&kmsg.OffsetForLeaderEpochRequest{ReplicaID: -1, Topics: []kmsg.OffsetForLeaderEpochRequestTopic{
						{Topic: "t0", Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{{CurrentLeaderEpoch: -1}}},
					}}).RequestWith(s.Context(), s.producer)
					require.NoError(s, err)
					require.Equal(s, kmsg.OffsetForLeaderEpochResponseTopicPartition{EndOffset: 1}, a.Topics[0].Partitions[0])
				}
			})
			return lookups
		}
		assert.Less(s, validate(), 10, "the way back may ask a few times")
		time.Sleep(time.Minute)
		assert.GreaterOrEqual(s, validate(), 20, "retention may have passed the stop by now")
	})
}

func TestATransactionFindsItsLeadersWhileTheStopsAreStored(t *testing.T) {
	runTwoParts(t, 1, 30, 10*time.Millisecond, func(s *twoParts) {
		cl := s.Client(s.Net.Host("site", "transactor"), s.front,
			kgo.TransactionalID("app"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		transact := func() {
			var records []*kgo.Record
			for p := range int32(s.each) {
				records = append(records, &kgo.Record{Topic: "t0", Partition: p})
			}
			assert.NoError(s, cl.BeginTransaction())
			assert.NoError(s, cl.ProduceSync(s.Context(), records...).FirstErr())
			assert.NoError(s, cl.EndTransaction(s.Context(), kgo.TryCommit))
		}
		transact()
		time.Sleep(checkpointed)

		var once sync.Once
		var client sync.WaitGroup
		var stored atomic.Bool
		var early, late atomic.Int32
		s.new.Control(func(r kmsg.Request) (kmsg.Response, error, bool) {
			q, ok := r.(*kmsg.ProduceRequest)
			if !ok {
				return nil, nil, false
			}
			switch batch := q.Topics[0].Partitions[0].Records; {
			case bytes.Contains(batch, []byte(`"state":"STOPPED"`)):
				once.Do(func() { client.Go(transact) })
				s.new.SleepControl(func() { time.Sleep(time.Second) })
				stored.Store(true)
			case len(batch) > 0: // before a refusal, the proxy has the broker authorise an empty write
			case stored.Load():
				late.Add(1)
			default:
				early.Add(1)
			}
			return nil, nil, false
		})
		s.switches(false)
		client.Wait()
		assert.Positive(s, early.Load(), "refusals before the stops")
		assert.Zero(s, late.Load(), "refusals after them")
	})
}
