package leaving

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// OffsetsComeBack tests that `lockstep recopy` gives a copy the source's offsets at the brokers again. One copy gets a duplicate batch, one
// gets a record that bypasses Lockstep, and the third stays intact.
func OffsetsComeBack(t testing.TB, on Env) {
	const twice, foreign, sound = "shift-twice", "shift-foreign", "shift-sound"
	ctx, s, _ := newFilledMigration(t, on, "shift-.*", 1)
	topics := []string{twice, foreign, sound}
	for _, topic := range topics {
		s.createAt(ctx, topic, 1, 1000)
		s.write(ctx, s.source, topic, 0, 10)
	}
	require.NoError(t, kadm.NewClient(s.client(s.source)).CommitAllOffsets(ctx, "shift-app", offsetAt(twice, 1005, -1)))
	s.l.Launch()
	s.awaitSameOffsets(ctx, topics...)
	s.repeatLastBatch(ctx, twice)
	s.write(ctx, s.broker, foreign, 500, 501)
	for _, topic := range topics {
		s.write(ctx, s.source, topic, 10, 20)
	}
	var found problem.Problem
	shifted := func() []string {
		found = problem.Problem{}
		for _, trouble := range s.status(ctx).Troubles {
			if trouble.Kind == verdict.KindShifted {
				found = trouble
			}
		}
		return found.Where
	}
	s.until(ctx, "status names both partitions", func() bool { return slices.Equal(shifted(), []string{foreign + "-0", twice + "-0"}) })
	advice := found.Command[1:]
	said, _ := s.l.CLI(ctx, "switch", "--mirror", "dc1", "--check", "--json")
	require.Contains(t, said, "2 partitions ("+foreign+"-0, "+twice+"-0)")
	require.Contains(t, said, found.Command.String())
	said, _ = s.l.CLI(ctx, "check", "--json")
	require.Contains(t, said, "have shifted in 2 topics ("+foreign+", "+twice+")")

	s.commit(ctx, "shift-here", foreign, 1003, -1)
	before, err := s.adm.ListTopics(ctx, topics...)
	require.NoError(t, err)
	said, code := s.l.CLI(ctx, advice...)
	require.Equal(t, 1, code)
	require.Contains(t, said, "Lockstep copies "+twice+" again, but not "+foreign)
	require.Contains(t, said, "only the copy has 1 hidden record")
	require.Contains(t, said, `group "shift-here" reads the copy`)
	require.Contains(t, valuesOf(s.dump(ctx, s.broker, foreign)), "500")
	_, code = s.l.CLI(ctx, "recopy", "--topic", foreign, "--discard-local")
	require.Zero(t, code)

	s.awaitSameOffsets(ctx, topics...)
	s.until(ctx, "the group has its offset again", func() bool {
		all, _ := s.adm.FetchOffsets(ctx, "shift-app")
		return all[twice][0].At == 1005
	})
	require.Empty(t, shifted())
	after, err := s.adm.ListTopics(ctx, sound)
	require.NoError(t, err)
	require.Equal(t, before[sound].ID, after[sound].ID)
	s.l.Verb(ctx, nil, "stop", "--topic", twice)
	require.Equal(t, []int64{0}, s.detach(ctx, 0, "--topic", twice)[0].SameFrom)

	// Whatever its flags, recopy must not delete a copy that may be the only one left.
	refused := func(topic, why string) {
		said, code := s.l.CLI(ctx, "recopy", "--topic", topic, "--discard-local")
		require.Equal(t, 1, code)
		require.Contains(t, said, why)
		require.Len(t, s.dump(ctx, s.broker, topic), 20)
	}
	refused(twice, "it is failed over")
	s.l.Stop()
	_, err = kadm.NewClient(s.client(s.source)).DeleteTopic(ctx, sound)
	require.NoError(t, err)
	refused(sound, "the copy may be the only one")
	s.until(ctx, "the source has the name again", func() bool { return content.CreateTopic(ctx, s.source, sound, 1, nil) == nil })
	refused(sound, "the source has another topic of that name")
}

func (s *migration) awaitSameOffsets(ctx context.Context, topics ...string) {
	s.Helper()
	for _, topic := range topics {
		want := s.dump(ctx, s.source, topic)
		s.until(ctx, "the brokers have the source's offsets of "+topic, func() bool {
			if ends, _ := s.adm.ListEndOffsets(ctx, topic); ends[topic][0].Offset != want[len(want)-1].Offset+1 {
				return false
			}
			have, _ := oracle.Dump(ctx, s.broker, topic, 0, oracle.ReadCommitted)
			return slices.EqualFunc(want, have, func(a, b oracle.Rec) bool {
				return a.Offset == b.Offset && string(a.Value) == string(b.Value)
			})
		})
	}
}

// repeatLastBatch appends the last mirrored batch to the destination's log a second time, as a delayed write of the mirror would.
func (s *migration) repeatLastBatch(ctx context.Context, topic string) {
	s.Helper()
	broker, target, err := ask.Leader(ctx, s.client(s.broker), topic, 0)
	require.NoError(s, err)
	end, err := logread.OffsetOf(ctx, broker, logread.HighWatermark, target)
	require.NoError(s, err)
	a, err := logread.Fetch(ctx, broker, logread.Query{Target: target, MaxBytes: 1}, end-1)
	require.NoError(s, err)
	b, _, err := protocol.NextBatch(a.RecordBatches)
	require.NoError(s, err)
	b.SetBase(0, -1)
	_, err = content.Produce(ctx, s.broker, topic, 0, b)
	require.NoError(s, err)
}
