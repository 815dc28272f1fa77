//go:build long

//test:part detach

package leaving

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func requireNumbers(t testing.TB, recs []oracle.Rec, first, end int) {
	t.Helper()
	var want, got []string
	for i := first; i < end; i++ {
		want = append(want, strconv.Itoa(i))
	}
	for _, r := range recs {
		got = append(got, string(r.Value))
	}
	require.Equal(t, want, got)
}

// allRead has each client's group read the records from first up to end, and commit.
func (s *migration) allRead(ctx context.Context, at, topic string, first, end int) {
	s.Helper()
	for _, c := range clients.Readers() {
		got, err := c.Read(ctx, clients.Read{
			Bootstrap: at,
			Topic:     topic,
			From:      "group",
			Group:     c.Name,
			Reset:     "none",
			Commit:    true,
			Expect:    end - first,
			Timeout:   3 * time.Minute,
		})
		require.NoError(s, err, c.Name)
		requireNumbers(s, got.Recs, first, end)
	}
}

// Java, librdkafka and franz-go commit through Lockstep, with its leader epochs, and go on at the brokers. A producer
// writes through Lockstep during the whole rewrite.
func TestClientsGoOn(t *testing.T) {
	const topic = "clients"
	ctx, s := newSite(t, topic)
	s.create(ctx, topic)
	s.migrateAsBefore(ctx, topic)
	s.write(ctx, s.proxy, topic, 1010, 1015)
	for _, c := range clients.Readers() {
		s.commit(ctx, c.Name, topic, 1003, -1)
	}
	s.allRead(ctx, s.proxy, topic, 1003, 1015)
	for _, c := range clients.Readers() {
		require.Greater(t, s.committed(ctx, c.Name, topic).LeaderEpoch, int32(100), c.Name)
	}

	end, producer := 1015, s.client(s.proxy)
	writing, done := context.WithCancel(ctx)
	defer done()
	var g errgroup.Group
	var acked []oracle.Rec
	g.Go(func() error {
		for last := false; !last; end++ {
			last = writing.Err() != nil
			r, err := producer.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(strconv.Itoa(end))}).First()
			if err != nil {
				return err
			}
			acked = append(acked, oracle.Rec{Value: strconv.AppendInt(nil, r.Offset, 10)})
			time.Sleep(20 * time.Millisecond)
		}
		return nil
	})
	s.detach(ctx, 0, "--topic", topic, "--rewrite")
	done()
	require.NoError(t, g.Wait())
	requireNumbers(t, acked, 1015, end)

	s.l.Stop()
	s.allRead(ctx, s.broker, topic, 1015, end)
	require.Len(t, s.detach(ctx, 1, "--topic", topic, "--undo")[0].Obstacles, len(clients.Readers()))
}

// migrateAsBefore is migrate as earlier releases did it: a record of Lockstep's own follows the mirrored ones, so the
// topics need a rewrite.
func (s *migration) migrateAsBefore(ctx context.Context, topics ...string) {
	s.Helper()
	s.l.Launch()
	args := []string{"stop", "--timeout", "5m"}
	for _, topic := range topics {
		s.l.WaitState(ctx, topic, 1, "MIRRORING")
		s.l.WaitCaughtUp(ctx, topic, 1)
		b := protocol.Batch(content.Batch(time.Now().UnixMilli(), "lockstep.span.1", "{}"))
		require.NoError(s, b.WriteStamp(protocol.Stamp{Flags: epoch.FlagHidden, Gen: 1}))
		_, err := content.Produce(ctx, s.broker, topic, 0, b)
		require.NoError(s, err)
		args = append(args, "--topic", topic)
	}
	s.l.Verb(ctx, nil, args...)
}
