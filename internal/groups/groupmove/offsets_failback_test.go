package groupmove

import (
	"cmp"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

// tenRecords returns a client of a new cluster whose topic orders ends at 10.
func tenRecords(t *testing.T) *kgo.Client {
	c := fakekafka.Start(t, kfake.SeedTopics(1, "orders", "other"))
	cl := fakekafka.Client(t, c)
	for range 10 {
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
	}
	return cl
}

func TestCarryBack(t *testing.T) {
	from, to := tenRecords(t), tenRecords(t)
	commit := func(cl *kgo.Client, group, topic string, at int64, epoch int32) {
		offsets := kadm.Offsets{topic: {0: {Topic: topic, At: at, LeaderEpoch: epoch, Metadata: fmt.Sprint("m", at)}}}
		require.NoError(t, kadm.NewClient(cl).CommitAllOffsets(t.Context(), group, offsets))
	}
	commit(to, "moved", "orders", 3, 0)
	commit(from, "moved", "orders", 7, 0)
	commit(from, "moved", "other", 0, 0)
	commit(to, "stayed", "orders", 8, 0)
	commit(from, "stayed", "orders", 3, 0)
	commit(from, "new", "orders", 10, 1000)
	commit(from, "beyond", "orders", 12, 0)
	commit(from, "other", "orders", 5, 0)
	atStop := map[string]int64{"moved": 3, "stayed": 3, "reset": 6, "deleted": 6, "deleted, and read on there": 5}
	for _, group := range []string{"reset", "deleted", "deleted, and read on there", "never copied"} {
		commit(to, group, "orders", 6, 0)
	}
	commit(from, "reset", "orders", 2, 0)
	selected := func(name string) bool { return name != "other" }
	all := func(string) bool { return true }
	_, err := CopyBack(t.Context(), Failback{
		From:       from,
		To:         to,
		Group:      selected,
		Topic:      selected,
		AtFailover: func(group, _ string, _ int32) int64 { return cmp.Or(atStop[group], -1) },
	})
	require.NoError(t, err)

	committed, err := Committed(t.Context(), to, all, all)
	require.NoError(t, err)
	var got []string
	for group, offsets := range committed {
		offsets.Each(func(o kadm.Offset) {
			got = append(got, fmt.Sprintf("%s %d(%d) %s", group, o.At, o.LeaderEpoch, o.Metadata))
		})
	}
	require.ElementsMatch(t, []string{
		"moved 7(0) m7", "stayed 8(0) m8", "new 10(-1) m10", "beyond 10(-1) m12",
		"reset 2(0) m2", "deleted, and read on there 6(0) m6", "never copied 6(0) m6",
	}, got)
	listed, err := kadm.NewClient(to).ListGroups(t.Context())
	require.NoError(t, err)
	require.NotContains(t, listed.Groups(), "deleted")
}

// The brokers that the groups leave have each record three offsets further on.
func TestCarryShareGroupsBack(t *testing.T) {
	from, to := tenRecords(t), tenRecords(t)
	set := func(cl *kgo.Client, group string, at int64) {
		answers, err := kadm.NewClient(cl).AlterShareGroupOffsets(t.Context(), group, kadm.Offsets{"orders": {0: {At: at}}})
		require.NoError(t, cmp.Or(err, answers.Error()))
	}
	for group, at := range map[string]int64{"moved": 3, "stayed": 8, "reset": 6, "deleted": 6, "no start here": 4} {
		set(to, group, at)
	}
	for group, at := range map[string]int64{
		"moved":         9,
		"done":          10,
		"stayed":        6,
		"reset":         5,
		"beyond":        20,
		"no start":      -1,
		"no start here": -1,
	} {
		set(from, group, at)
	}
	atStop := map[string]int64{"moved": 3, "stayed": 3, "reset": 6, "deleted": 6, "no start here": 4}
	all := func(string) bool { return true }
	_, err := CopyBack(t.Context(), Failback{
		From: from, To: to, Group: all, Topic: all, AtFailover: func(group, _ string, _ int32) int64 { return cmp.Or(atStop[group], -1) },
		Logs: func(string, int32) *epoch.Log {
			return &epoch.Log{Spans: []epoch.Span{{Kind: epoch.Native, PStart: 3, PEnd: -1}}}
		},
	})
	require.NoError(t, err)
	starts, err := listShareStarts(t.Context(), to, all, all)
	require.NoError(t, err)
	got := map[string]int64{}
	for group, o := range starts {
		got[group] = o["orders"][0].At
	}
	require.Equal(t, map[string]int64{
		"moved":         6,
		"done":          10,
		"stayed":        8,
		"reset":         2,
		"beyond":        10,
		"no start":      10,
		"no start here": 4,
	}, got)
}

func TestFindPutsShareGroupsThatWouldBeginAtTheEndThere(t *testing.T) {
	from, to := tenRecords(t), tenRecords(t)
	set := func(cl *kgo.Client, group string, at int64) {
		require.NoError(t, commitStarts(t.Context(), kadm.NewClient(cl), group, kadm.Offsets{"orders": {0: {At: at}}}))
	}
	set(to, "no start here", 4)
	for group, at := range map[string]int64{"lags": 7, "done": 10, "no start": -1, "no start here": -1} {
		set(from, group, at)
	}
	all := func(string) bool { return true }
	places, err := ReadSnapshot(t.Context(), from, to, all, all)
	require.NoError(t, err)
	got := map[string]int64{}
	for group, of := range places.All() {
		of.Each(func(o kadm.Offset) { got[group] = o.At })
	}
	require.Equal(t, map[string]int64{"lags": 7, "done": 10, "no start": 10}, got)
}
