//go:build long

package detach_test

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

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
	"github.com/lockstep-kafka/lockstep/internal/verbs/detach"
)

// crashAll ends the command for the nth topic after n changes. The last one must get through, or steps were left out.
func (s *site) crashAll(ctx context.Context, undo bool, topics []string) {
	for n, topic := range topics {
		ctx, cancel := context.WithCancel(ctx)
		f := &fuse{blow: cancel}
		f.left.Store(int64(n + 1))
		err := s.run(ctx, detach.Options{Destination: []kgo.Opt{kgo.WithHooks(f)}}, undo, topic)
		s.Logf("%s: %v", topic, err)
		if ctx.Err() == nil || n == len(topics)-1 {
			require.NoError(s, err)
		}
		cancel()
	}
}

// A detach with a rewrite dies after each of its changes, and is then run again or undone. So does an undo.
func TestCrashAtEveryStep(t *testing.T) {
	ctx, s := newSite(t, "crash-.*")
	const steps, undoSteps = 29, 7
	var topics []string
	for n := range 3 * steps {
		topics = append(topics, fmt.Sprint("crash-", n))
		s.create(ctx, topics[n])
	}
	resumed, undone := topics[:steps], topics[steps:]
	s.migrate(ctx, topics...)
	shown, configs := map[string][]oracle.Rec{}, map[string]map[string]string{}
	for n, topic := range topics {
		if n < 2*steps {
			require.NoError(t, content.SetConfig(ctx, s.broker, topic, "cleanup.policy", "compact"))
		}
		s.write(ctx, s.proxy, topic, 1010, 1015)
		shown[topic] = s.dump(ctx, s.proxy, topic)
		s.commit(ctx, "early", topic, 1004, 0)
		s.commit(ctx, "late", topic, 1012, shown[topic][11].LeaderEpoch)
	}
	s.l.Stop()
	for _, topic := range topics {
		configs[topic] = s.configs(ctx, topic)
	}
	for i := range 3 {
		s.crashAll(ctx, false, topics[i*steps:][:steps])
	}

	require.NoError(t, s.run(ctx, detach.Options{}, false, resumed...))
	for _, topic := range resumed {
		bare := s.dump(ctx, s.broker, topic)
		requireNumbers(t, bare, 1000, 1015)
		requireNumbers(t, from(bare, s.committed(ctx, "early", topic).At), 1004, 1015)
		requireNumbers(t, from(bare, s.committed(ctx, "late", topic).At), 1012, 1015)
	}
	s.crashAll(ctx, true, resumed[:undoSteps])
	require.NoError(t, s.run(ctx, detach.Options{}, true, topics...))
	s.l.Launch()
	for _, topic := range topics {
		require.Empty(t, oracle.Diff(shown[topic], s.dump(ctx, s.proxy, topic)), topic)
		require.Equal(t, kadm.Offset{At: 1004, Metadata: "kept"}, s.committed(ctx, "early", topic), topic)
		require.Equal(t, kadm.Offset{At: 1012, LeaderEpoch: shown[topic][11].LeaderEpoch, Metadata: "kept"}, s.committed(ctx, "late", topic), topic)
		s.until(ctx, topic+" has its configs back", func() bool { return maps.Equal(configs[topic], s.configs(ctx, topic)) })
	}
	// H1: a compacted topic's last record at the brokers is the one that Lockstep shows last, and no hidden copy.
	for _, topic := range undone[:steps] {
		bare := s.dump(ctx, s.broker, topic)
		last, _ := s.l.CLI(ctx, "detach", "--check", "--wide", "--topic", topic)
		require.NotContains(t, last, fmt.Sprintf("-%d ", bare[len(bare)-1].Offset), topic)
	}
}

// A write at the brokers, an election and a second command each interrupt a rewrite.
func TestDisturbedRewrite(t *testing.T) {
	ctx, s := newSite(t, "disturbed-.*")
	const written, elected, doubled = "disturbed-write", "disturbed-election", "disturbed-command"
	for _, topic := range []string{written, elected, doubled} {
		s.create(ctx, topic)
	}
	s.migrate(ctx, written, elected, doubled)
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
			if t.Log(step); strings.HasSuffix(step, "copying") {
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
		requireNumbers(t, from(bare, s.committed(ctx, "disturbed", topic).At), 1004, 1012)
	}
}
