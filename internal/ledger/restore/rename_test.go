package restore

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// A move is refused, then interrupted before each step, and then finished.
func TestMoveLedger(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		fake := fakekafka.Start(t, kfake.NumBrokers(1))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		compact := map[string]string{"cleanup.policy": "compact"}
		require.NoError(t, fake.CreateTopic(ledger.FormerTopic, ledger.Partitions, compact))
		opts := fakekafka.Options(t, fake.ListenAddrs())
		cl, err := kgo.NewClient(append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
		require.NoError(t, err)
		defer cl.Close()
		write := func(key string, value []byte) {
			k, err := ledger.ParseKey([]byte(key))
			require.NoError(t, err)
			require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{
				Topic:     ledger.FormerTopic,
				Partition: k.LedgerPartition(),
				Key:       []byte(key),
				Value:     value,
			}).FirstErr())
		}
		put := func(c ledger.Encodable) {
			e, err := ledger.EntryOf(c)
			require.NoError(t, err)
			write(e.Key, e.Value)
		}
		move := func(dieAt string) (bool, error) {
			ctx, die := context.WithCancel(ctx)
			defer die()
			return (&Mover{Destination: opts, Release: "new (here)", WaitTimeout: 2 * time.Second, Progress: func(step string) {
				if dieAt != "" && strings.HasPrefix(step, dieAt) {
					die()
				}
			}}).Move(ctx)
		}
		record := func(topic string) *ledger.PartitionState {
			return &ledger.PartitionState{
				Mirror:     "m",
				Topic:      topic,
				State:      epoch.StateStopped,
				StateEpoch: 9,
				Log:        *epoch.Opening{LMO: 700, Bump: 1000}.Log(1, 0),
			}
		}
		put(record("kept"))
		put(record("deleted"))
		write("newer/0", []byte(`{"v":99}`))
		put(lossCheckNote.New(ledgerNoteID, lossCheck{Marks: [ledger.Partitions]int64{1000}}))
		instance := &ledger.Instance{
			ID:      "a",
			Version: "old (here)",
			Lease:   time.Now().Add(time.Hour),
			Applied: make([]int64, ledger.Partitions),
		}
		put(instance)

		_, err = move("")
		require.ErrorContains(t, err, `instance "a" runs another release`)
		name, err := ledger.Locate(ctx, cl)
		require.NoError(t, err)
		require.Equal(t, ledger.FormerTopic, name, "a refused move changes nothing")

		instance.Version = "new (elsewhere)"
		put(instance)
		_, err = move("")
		require.ErrorContains(t, err, `the instances ["a"] have not stopped`)
		instance.Lease = time.Now()
		put(instance)
		for _, step := range []string{"waiting", "copying", "deleting"} {
			_, err = move(step)
			require.Error(t, err, step)
			_, err = ledger.Locate(ctx, cl)
			require.True(t, ledger.IsTwoLedgers(err), "%s: %v", step, err)
		}
		write("deleted/0", nil) // by a write that was late
		for _, want := range []bool{true, false} {
			done, err := move("")
			require.NoError(t, err)
			require.Equal(t, want, done)
		}

		require.Len(t, fake.PartitionInfos(ledger.FormerTopic), 1, "earlier releases refuse that")
		v, err := ledger.ReadOnce(ctx, ledger.ViewOptions{Client: opts, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		require.Equal(t, ledger.Topic, v.Name())
		require.Equal(t, record("kept").Log, *v.Partition("kept", 0).Log)
		require.Nil(t, v.Partition("deleted", 0))
		require.ErrorIs(t, v.Partition("newer", 0).Err, ledger.ErrNewer)
		require.Empty(t, v.Instances()[0].Applied, "those were offsets in the other topic")
		last, err := lossCheckNote.Get(v, ledgerNoteID)
		require.NoError(t, err)
		require.Equal(t, &lossCheck{}, last)

		// A run that ended before its last step is finished by the next.
		_, err = kadm.NewClient(cl).DeleteTopic(ctx, ledger.FormerTopic)
		require.NoError(t, err)
		_, err = move("")
		require.NoError(t, err)
		require.Len(t, fake.PartitionInfos(ledger.FormerTopic), 1)

		// The operator frees the name, and an earlier release makes an empty ledger.
		_, err = kadm.NewClient(cl).DeleteTopic(ctx, ledger.FormerTopic)
		require.NoError(t, err)
		require.NoError(t, fake.CreateTopic(ledger.FormerTopic, ledger.Partitions, compact))
		_, err = move("")
		require.ErrorContains(t, err, "is a ledger of its own")
	})
}

func TestMoveLeavesANewInstallationAlone(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		fake := fakekafka.Start(t, kfake.NumBrokers(1))
		require.NoError(t, fake.CreateTopic(ledger.Topic, ledger.Partitions, map[string]string{"cleanup.policy": "compact"}))
		done, err := (&Mover{Destination: fakekafka.Options(t, fake.ListenAddrs())}).Move(t.Context())
		require.NoError(t, err)
		require.False(t, done)
		require.Nil(t, fake.TopicInfo(ledger.FormerTopic))
	})
}
