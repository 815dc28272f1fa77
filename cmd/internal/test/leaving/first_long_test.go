//go:build long

//test:part detach

package leaving

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// fuse ends a command when it has sent a number of requests that change something. The last one's response is lost.
type fuse struct {
	left atomic.Int64
	blow func()
}

func (f *fuse) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	switch kmsg.Key(key) {
	case kmsg.Produce, kmsg.OffsetCommit, kmsg.IncrementalAlterConfigs, kmsg.DeleteRecords, kmsg.EndTxn:
		if f.left.Add(-1) == 0 {
			f.blow()
		}
	}
}

// run detaches topics with a rewrite, or undoes that.
func (s *migration) run(ctx context.Context, o detach.Options, undo bool, topics ...string) error {
	o.Destination = append(o.Destination, kgo.SeedBrokers(s.broker))
	o.Rewrite = !undo && !o.AsIs
	return detach.With(ctx, o, func(ctx context.Context, d *detach.Session) error {
		check, change := d.Check, d.Detach
		if undo {
			check, change = d.CheckUndo, d.Undo
		}
		reports, err := check(ctx, topics...)
		if err == nil {
			reports, err = change(ctx, reports)
		}
		for _, r := range reports {
			if len(r.Obstacles) > 0 {
				return fmt.Errorf("%s: %q", r.Topic, r.Obstacles)
			}
		}
		return err
	})
}

// killInCopy ends a rewrite after it has copied some batches, and lets the cleaner have the topic until the old log
// has lost its first record.
func (s *migration) killInCopy(ctx context.Context, topic string, batches int64) {
	dying, kill := context.WithCancel(ctx)
	defer kill()
	f := &fuse{blow: kill}
	require.Error(s, s.run(dying, detach.Options{Destination: []kgo.Opt{kgo.WithHooks(f)}, Progress: func(step string) {
		require.NotContains(s, step, "comparing")
		if strings.HasSuffix(step, "copying") {
			f.left.Store(batches)
		}
	}}, false, topic))
	for key, value := range map[string]string{
		"cleanup.policy":            "compact",
		"segment.ms":                "100",
		"min.cleanable.dirty.ratio": "0",
		"min.compaction.lag.ms":     "0",
	} {
		require.NoError(s, content.SetConfig(ctx, s.broker, topic, key, value))
	}
	s.until(ctx, "the cleaner has preferred the hidden copy", func() bool {
		_, err := content.Produce(ctx, s.broker, topic, 0, content.Batch(time.Now().UnixMilli(), "roll", "roll")) // closes the copy's segment
		require.NoError(s, err)
		return s.dump(ctx, s.broker, topic)[0].Offset > 0
	})
}

func withoutRolls(recs []oracle.Rec) (out []oracle.Rec) {
	for _, r := range recs {
		if string(r.Key) != "roll" {
			out = append(out, r)
		}
	}
	return out
}

// deny takes an operation from everybody until the test ends.
func (s *migration) deny(ctx context.Context, on func(*kadm.ACLBuilder) *kadm.ACLBuilder, op kadm.ACLOperation) {
	for _, b := range []*kadm.ACLBuilder{
		kadm.NewACLs().Allow("User:*").AllowHosts("*").Operations(kadm.OpAll), kadm.NewACLs().Deny("User:*").DenyHosts("*").Operations(op),
	} {
		made, err := s.adm.CreateACLs(ctx, on(b.ResourcePatternType(kadm.ACLPatternLiteral)))
		require.NoError(s, err)
		require.NoError(s, made[0].Err)
		s.Cleanup(func() {
			_, err := s.adm.DeleteACLs(context.WithoutCancel(ctx), b)
			require.NoError(s, err)
		})
	}
}

func TestRewriteDestroysNothing(t *testing.T) {
	ctx, all := newSite(t, "safe-.*")
	const resumed, lost, during, forever, denied, fine = "safe-resumed", "safe-lost", "safe-during", "safe-forever", "safe-denied", "safe-fine"
	key := func(n int) string { return fmt.Sprintf("%03000d", n) } // so long that the mirror merges no batches
	for _, topic := range []string{resumed, lost, during} {
		require.NoError(t, content.CreateTopic(ctx, all.source, topic, 1, map[string]string{
			"cleanup.policy":        "compact",
			"min.compaction.lag.ms": "3600000",
		}))
		for i := range 12 {
			var kvs []string
			for n := 100 * i; n < 100*i+100; n++ {
				kvs = append(kvs, fmt.Sprintf("%s=%d", key(n), n))
			}
			_, err := content.Produce(ctx, all.source, topic, 0, content.BatchOf(0, time.Now().UnixMilli(), 0, kvs...))
			require.NoError(t, err)
		}
	}
	_, err := content.Produce(ctx, all.source, lost, 0, content.Batch(time.Now().UnixMilli(), key(7), "newer"))
	require.NoError(t, err)
	for _, topic := range []string{forever, denied, fine} {
		all.create(ctx, topic)
	}
	all.migrateAsBefore(ctx, resumed, lost, during, forever, denied, fine)
	all.l.Stop()
	run := func(name string, f func(*testing.T, *migration)) {
		t.Run(name, func(t *testing.T) {
			s := *all
			s.TB, s.l = t, all.l.For(t)
			f(t, &s)
		})
	}

	run("configs set back between tries", func(t *testing.T, s *migration) {
		s.killInCopy(ctx, resumed, 8)
		require.NoError(t, s.run(ctx, detach.Options{}, false, resumed))
		requireNumbers(t, withoutRolls(s.dump(ctx, s.broker, resumed)), 0, 1200)
	})
	run("a record is gone for good", func(t *testing.T, s *migration) {
		s.killInCopy(ctx, lost, 8) // the copy of key 7's older value displaces the newer one
		s.until(ctx, "the newer value is gone", func() bool { return recordsFrom(s.dump(ctx, s.broker, lost), 1200)[0].Offset > 1200 })
		for _, undo := range []bool{false, true} {
			require.ErrorContains(t, s.run(ctx, detach.Options{}, undo, lost), "(1200 records now, 1201 then)")
		}
		require.NoError(t, s.run(ctx, detach.Options{AsIs: true}, false, lost))
		starts, err := s.adm.ListStartOffsets(ctx, lost)
		require.NoError(t, err)
		require.Zero(t, starts[lost][0].Offset, "nothing is deleted")
		bare := withoutRolls(s.dump(ctx, s.broker, lost))
		requireNumbers(t, bare[len(bare)-1200:], 0, 1200)
	})
	run("configs set back during a try", func(t *testing.T, s *migration) {
		var noticed atomic.Bool
		revert := sync.OnceFunc(func() {
			require.NoError(t, content.SetConfig(ctx, s.broker, during, "cleanup.policy", "compact"))
			s.until(ctx, "the rewrite has noticed", noticed.Load)
		})
		require.NoError(t, s.run(ctx, detach.Options{Progress: func(step string) {
			if strings.Contains(step, "something has set cleanup.policy back") {
				noticed.Store(true)
			} else if strings.HasSuffix(step, "comparing the copy") {
				revert()
			}
		}}, false, during))
		requireNumbers(t, s.dump(ctx, s.broker, during), 0, 1200)
	})
	run("an empty cleanup.policy", func(t *testing.T, s *migration) {
		require.NoError(t, content.SetConfig(ctx, s.broker, forever, "cleanup.policy", ""))
		var before map[string]string
		s.until(ctx, "the broker has the empty policy", func() bool {
			before = s.configs(ctx, forever)
			return before["cleanup.policy"] == " from DYNAMIC_TOPIC_CONFIG"
		})
		require.NoError(t, s.run(ctx, detach.Options{}, false, forever))
		require.Equal(t, before, s.configs(ctx, forever))
	})
	run("rights, and one bad topic", func(t *testing.T, s *migration) {
		s.commit(ctx, "safe-both", denied, 1004, 0)
		s.commit(ctx, "safe-both", fine, 1004, 0)
		s.commit(ctx, "safe-unread", denied, 1004, 0)
		topic := func(b *kadm.ACLBuilder) *kadm.ACLBuilder { return b.Topics(denied) }
		for _, op := range []kadm.ACLOperation{kadm.OpWrite, kadm.OpDelete, kadm.OpAlterConfigs} {
			s.deny(ctx, topic, op)
		}
		s.deny(ctx, func(b *kadm.ACLBuilder) *kadm.ACLBuilder { return b.Groups("safe-unread") }, kadm.OpRead)
		var obstacles []string
		s.until(ctx, "the broker has the ACLs", func() bool {
			obstacles = s.detach(ctx, 1, "--check", "--rewrite", "--topic", denied)[0].Obstacles
			return len(obstacles) > 1
		})
		require.Equal(t, []string{
			"Lockstep's user lacks WRITE, DELETE, ALTER_CONFIGS on topic safe-denied: grant that",
			`Lockstep's user lacks READ on group "safe-unread", which a commit needs: grant that`,
		}, obstacles)

		reports := s.detach(ctx, 1, "--rewrite", "--topic", denied, "--topic", fine)
		require.Equal(t, []ledger.DetachStep{detach.Attached, ledger.Detached}, []ledger.DetachStep{reports[0].State, reports[1].State})
		require.Equal(t, []string{
			`group "safe-both" also reads topic safe-denied, which is not done: start its consumers only after that`,
		}, reports[1].Warnings)
		requireNumbers(t, recordsFrom(s.dump(ctx, s.broker, fine), s.committed(ctx, "safe-both", fine).At), 1004, 1010)

		s.deny(ctx, topic, kadm.OpRead) // now the check itself fails for that topic
		s.detach(ctx, 0, "--undo", "--topic", fine)
		reports = s.detach(ctx, 1, "--topic", denied, "--topic", fine)
		require.Contains(t, reports[0].Obstacles[0], "TOPIC_AUTHORIZATION_FAILED")
		require.Equal(t, ledger.Detached, reports[1].State)
	})
}
