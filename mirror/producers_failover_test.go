package mirror

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
)

func (x *managed) reaches(t testing.TB, topic string, state epoch.State) *ledger.PartitionState {
	t.Helper()
	eventually(t, topic+" is "+string(state), func() bool {
		p := x.view.Partition(topic, 0)
		return p != nil && p.Record != nil && p.Record.State == state
	})
	return x.view.Partition(topic, 0).Record
}

// The source dies, Lockstep is restarted, and only then is the mirror stopped.
func TestW3ProducersOutliveTheirOwner(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		src, dst := fakeCluster(t, kfake.SeedTopics(1, "t")), fakeCluster(t)
		require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
		r := &kgo.Record{Topic: "t"}
		require.NoError(t, fakeClient(t, src).ProduceSync(t.Context(), r).FirstErr())
		a := startManaged(t, src, dst, "t")
		a.reaches(t, "t", epoch.StateMirroring)
		eventually(t, "mirrored", func() bool { return a.view.Partition("t", 0).Live.Tail().VEnd == 1 })
		gone := fakeCluster(t)
		src.Close()
		eventually(t, "saved", func() bool { return len(failover.SavedNote.All(a.view)) == 1 })
		a.end()

		b := startManaged(t, gone, dst, "none")
		b.reaches(t, "t", epoch.StateMirroring)
		require.NoError(t, b.writer.PutCommands(t.Context(), ledger.Command{
			Mirror:  "m",
			Topic:   "t",
			Desired: epoch.StateStopped,
			Seq:     1,
			At:      time.Now(),
		}))
		rec := b.reaches(t, "t", epoch.StateStopped)
		require.NoError(t, b.m.failovers.Expire(t.Context(), time.Now()))
		require.Contains(t, b.view.FailoverProducers(rec).Producers, r.ProducerID&(1<<53-1)) // kfake uses all bits

		id, later := b.view.FailoverProducers(rec).IDFor(r.ProducerID), time.Now().Add(producers.Retention)
		require.NoError(t, b.m.failovers.Expire(t.Context(), later))
		require.Empty(t, failover.SavedNote.All(b.view))
		require.Empty(t, b.view.FailoverProducers(rec).Producers)
		require.Equal(t, id, b.view.FailoverProducers(rec).IDFor(r.ProducerID))
	})
}

func TestW2OnlyNewTopicsGetTheSourcesID(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		src := fakeCluster(t, kfake.SeedTopics(1, "new", "existing"))
		dst := fakeCluster(t, kfake.SeedTopics(1, "existing"))
		require.NoError(t, ledger.EnsureTopic(t.Context(), kadm.NewClient(fakeClient(t, dst)), 0))
		x := startManaged(t, src, dst, ".*")
		r := x.reaches(t, "new", epoch.StateMirroring)
		require.Equal(t, ledger.TopicIDs{Own: r.TopicID, Shown: r.SourceTopicID}, x.view.TopicIDs("new"))
		r = x.reaches(t, "existing", epoch.StateMirroring)
		require.Equal(t, ledger.TopicIDs{Own: r.TopicID}, x.view.TopicIDs("existing"))
		_, accepted := x.view.TopicByAlias(r.SourceTopicID)
		require.True(t, accepted)

		require.NoError(t, x.writer.PutInstance(t.Context(), &ledger.Instance{ID: "earlier version", Lease: time.Now().Add(time.Hour)}))
		eventually(t, "registered", func() bool { return len(x.view.Instances()) == 1 })
		_, err := kadm.NewClient(fakeClient(t, src)).CreateTopic(t.Context(), 1, 1, nil, "mixed")
		require.NoError(t, err)
		eventually(t, "created", func() bool { return !x.view.TopicIDs("mixed").Own.IsZero() })
		require.Zero(t, x.view.TopicIDs("mixed").Shown)
	})
}

// Pairs hold whether they were written before or after a side began to show another id.
func TestW1PairsNameEitherID(t *testing.T) {
	ours := ledger.TopicIDs{Own: ledger.ID{1}, Shown: ledger.ID{3}}
	theirs := ledger.TopicIDs{Own: ledger.ID{2}, Shown: ledger.ID{4}}
	for id, valid := range map[byte][2]bool{1: {true, false}, 3: {true, false}, 2: {false, true}, 4: {false, true}, 5: {}} {
		pair := func(cluster string) []epoch.Pair {
			return []epoch.Pair{{Cluster: cluster, TopicID: epochstate.IDText(ledger.ID{id}), LMO: 9}}
		}
		r := withShownIDs(epoch.SourceRecord{
			Reading: epoch.Present,
			TopicID: epochstate.IDText(theirs.Own),
			Pairs:   pair("us"),
		}, theirs, "us", ours)
		require.Equal(t, valid, [2]bool{
			!epoch.ValidPair(r.PairsNow(epochstate.IDText(theirs.Shown)), epoch.Identity{
				Cluster: "us",
				TopicID: epochstate.IDText(ours.Own),
			}).None(),
			!epoch.ValidPair(pair("them"), r.Identity("them", epochstate.IDText(theirs.Shown))).None(),
		}, "id %d", id)
		require.Empty(t, r.PairsNow(epochstate.IDText(ledger.ID{6})), "the source's topic was made anew")
	}
}
