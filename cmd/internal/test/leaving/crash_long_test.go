//go:build long

//test:part detach

package leaving

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// crashAll ends the command for the nth topic after n changes. The last one must get through, or steps were left out.
func (s *migration) crashAll(ctx context.Context, undo bool, topics []string) {
	s.each(fmt.Sprint("crash, undo ", undo), topics, func(s *migration, n int, topic string) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		f := &fuse{blow: cancel}
		f.left.Store(int64(n + 1))
		err := s.run(ctx, detach.Options{Destination: []kgo.Opt{kgo.WithHooks(f)}}, undo, topic)
		s.Logf("%s: %v", topic, err)
		if ctx.Err() == nil || n == len(topics)-1 {
			require.NoError(s, err)
		}
	})
}

// A detach with a rewrite dies after each of its changes, and is then run again or undone. So does an undo.
func TestCrashAtEveryStep(t *testing.T) {
	ctx, s := newSite(t, "crash-.*")
	const steps, undoSteps = 30, 7
	var topics []string
	for i := range 3 {
		// Commands that run together would fence each other in one ledger partition, and then take other steps.
		for n, taken := 0, map[int32]bool{}; len(taken) < steps; n++ {
			if topic := fmt.Sprint("crash-", i, "-", n); !taken[ledger.PartitionOf(topic, 0)] {
				topics, taken[ledger.PartitionOf(topic, 0)] = append(topics, topic), true
			}
		}
	}
	s.each("create", topics, func(s *migration, _ int, topic string) { s.create(ctx, topic) })
	resumed, undone := topics[:steps], topics[steps:]
	s.migrateAsBefore(ctx, topics...)
	shown := make([][]oracle.Rec, len(topics))
	configs := make([]map[string]string, len(topics))
	s.each("use", topics, func(s *migration, n int, topic string) {
		if n < 2*steps {
			require.NoError(s, content.SetConfig(ctx, s.broker, topic, "cleanup.policy", "compact"))
		}
		s.write(ctx, s.proxy, topic, 1010, 1015)
		shown[n] = s.dump(ctx, s.proxy, topic)
		s.commit(ctx, "early", topic, 1004, 0)
		s.commit(ctx, "late", topic, 1012, shown[n][11].LeaderEpoch)
	})
	s.l.Stop()
	for n, topic := range topics {
		configs[n] = s.configs(ctx, topic)
	}
	for i := range 3 {
		s.crashAll(ctx, false, topics[i*steps:][:steps])
	}

	require.NoError(t, s.run(ctx, detach.Options{}, false, resumed...))
	s.each("resumed", resumed, func(s *migration, _ int, topic string) {
		bare := s.dump(ctx, s.broker, topic)
		requireNumbers(s, bare, 1000, 1015)
		requireNumbers(s, recordsFrom(bare, s.committed(ctx, "early", topic).At), 1004, 1015)
		requireNumbers(s, recordsFrom(bare, s.committed(ctx, "late", topic).At), 1012, 1015)
	})
	s.crashAll(ctx, true, resumed[:undoSteps])
	require.NoError(t, s.run(ctx, detach.Options{}, true, topics...))
	s.l.Launch()
	s.each("undone", topics, func(s *migration, n int, topic string) {
		require.Empty(s, oracle.Diff(shown[n], s.dump(ctx, s.proxy, topic)))
		require.Equal(s, kadm.Offset{At: 1004, Metadata: streamsMetadata}, s.committed(ctx, "early", topic))
		require.Equal(s, kadm.Offset{
			At:          1012,
			LeaderEpoch: shown[n][11].LeaderEpoch,
			Metadata:    streamsMetadata,
		}, s.committed(ctx, "late", topic))
		s.until(ctx, "it has its configs back", func() bool { return maps.Equal(configs[n], s.configs(ctx, topic)) })
	})
	// H1: a compacted topic's last record at the brokers is the one that Lockstep shows last, and no hidden copy.
	require.NoError(t, detach.With(ctx, detach.Options{
		Destination: []kgo.Opt{kgo.SeedBrokers(s.broker)},
	}, func(ctx context.Context, d *detach.Session) error {
		reports, err := d.Check(ctx, undone[:steps]...)
		for _, r := range reports {
			require.NotNil(t, r.Same, "%s was not read: %q", r.Topic, r.Obstacles)
			bare := s.dump(ctx, s.broker, r.Topic)
			for _, differs := range r.Differences {
				require.Less(t, differs.Last, bare[len(bare)-1].Offset, r.Topic)
			}
		}
		return err
	}))
}

// A write at the brokers, an election and a second command each interrupt a rewrite.
func TestDisturbedRewrite(t *testing.T) {
	ctx, s := newSite(t, "disturbed-.*")
	const written, elected, doubled = "disturbed-write", "disturbed-election", "disturbed-command"
	for _, topic := range []string{written, elected, doubled} {
		s.create(ctx, topic)
	}
	s.migrateAsBefore(ctx, written, elected, doubled)
	s.write(ctx, s.proxy, elected, 1010, 1012)
	s.write(ctx, s.proxy, doubled, 1010, 1012)
	s.l.Stop()
	for topic, disturb := range map[string]func(){
		written: func() { s.write(ctx, s.broker, written, 1010, 1012) },
		elected: func() { require.NoError(t, content.BumpEpoch(ctx, kafka.Destination(t), elected)) },
		doubled: func() {
			require.NoError(t, s.run(ctx, detach.Options{}, false, doubled))
		},
	} {
		s.commit(ctx, "disturbed", topic, 1004, 0)
		once := sync.OnceFunc(disturb)
		err := s.run(ctx, detach.Options{Progress: func(step string) {
			t.Log(step)
			if strings.HasSuffix(step, "copying") {
				once()
			}
		}}, false, topic)
		if topic == doubled {
			require.ErrorContains(t, err, "taken over")
		} else {
			require.NoError(t, err)
		}
		bare := s.dump(ctx, s.broker, topic)
		requireNumbers(t, bare, 1000, 1012)
		requireNumbers(t, recordsFrom(bare, s.committed(ctx, "disturbed", topic).At), 1004, 1012)
	}
}
