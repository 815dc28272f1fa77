package verdict

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func TestABoundCoversEveryTopic(t *testing.T) {
	for name, x := range map[string]struct {
		change  func(*world)
		state   State
		seconds float64
		records int64
	}{
		"all are copied":    {func(*world) {}, Ready, 0.4, 12},
		"an old list":       {func(w *world) { w.a.Coverage.Listed, w.b.Coverage.Listed = ago(9), ago(4) }, Ready, 4, 12},
		"a very old list":   {func(w *world) { w.a.Coverage.Listed, w.b.Coverage.Listed = ago(40), ago(50) }, NotNow, 40, 12},
		"no list":           {func(w *world) { w.a.Coverage, w.b.Coverage = Coverage{}, Coverage{} }, NotNow, -1, -1},
		"a new topic":       {func(w *world) { w.b.Coverage.Add("new", ago(2)) }, Ready, 2, -1},
		"one that is stuck": {func(w *world) { w.b.Coverage.Add("new", ago(31)) }, NotNow, 31, -1},
		"one of any age":    {func(w *world) { w.b.Coverage.Add("old", time.Time{}) }, NotNow, -1, -1},
		"one of each": {func(w *world) {
			w.a.Coverage.Add("old", time.Time{})
			w.a.Coverage.Add("new", ago(2))
		}, NotNow, -1, -1},
		"a newer list has missed a change of the ledger": {func(w *world) {
			w.a.Coverage.Listed = ago(0.1)
			w.b.Coverage.Add("old", time.Time{})
		}, NotNow, -1, -1},
		"an instance that has died knew of one long ago": {func(w *world) {
			dead := Share{Coverage: Coverage{Listed: ago(90), Uncopied: 1}}
			w.after = func(f *Facts) {
				f.Reports = append(f.Reports, &Report{Instance: "dead", At: ago(90), Shares: map[string]Share{"dc1": dead}})
			}
		}, Ready, 0.4, 12},
		"a restart forgets none": {func(w *world) {
			w.a.Coverage.Add("old", time.Time{})
			w.restart()
		}, SourceGone, -1, -1},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld()
			x.change(w)
			got := Judge(w.facts())
			require.Equal(t, x.state, got.State, got.Text)
			require.InDelta(t, x.seconds, got.LossSeconds, 0.01)
			require.Equal(t, x.records, got.LossRecords)
			require.Equal(t, x.seconds < 0, got.GroupsBackSeconds < 0, "no offset is safer than its records")
		})
	}
}

// The text names the mirror that is not ready, but the figures have no such qualifier.
func TestTheFiguresOfAllMirrorsCoverEach(t *testing.T) {
	paused, behind := newWorld(), newWorld()
	paused.a.Findings.Add("", "", problem.Problem{Kind: KindPaused, Blocks: true, Title: "PAUSED"})
	behind.a.Partitions[0].Safe = ago(20)
	f, other := paused.facts(), behind.facts()
	other.Mirrors[0].Name = "dc2"
	f.Mirrors = append(f.Mirrors, other.Mirrors[0])
	for i, r := range f.Reports {
		r.Shares["dc2"] = other.Reports[i].Shares["dc1"]
	}
	got := Judge(f)
	require.Contains(t, got.Text, "(mirror dc1)")
	require.InDelta(t, 20, got.LossSeconds, 0.01)
	require.EqualValues(t, 24, got.LossRecords)
}

// A recopy deletes the groups' offsets with the topic, so an earlier report no longer tells how far they go back.
func TestTheBoundOnGroupsCoversACopyThatHasJustBegun(t *testing.T) {
	for created, want := range map[time.Time]float64{{}: -1, ago(2): 2} {
		w := newWorld()
		w.earlier = w.facts().Reports
		w.a.Groups = GroupSync{}
		w.a.Partitions[0].Aligned = ago(0.5)
		w.a.Partitions[0].Created = created
		require.InDelta(t, want, Judge(w.facts()).GroupsBackSeconds, 0.01)
	}
}

func TestTheBoundOnGroupsCoversAPartitionThatHasJustChangedItsOwner(t *testing.T) {
	w := newWorld()
	w.a.Groups.Safe = ago(8)
	w.earlier = w.facts().Reports
	w.a.Groups.Safe = ago(0.9) // of its other partitions
	w.a.Partitions[0].Taken = ago(0.5)
	require.InDelta(t, 8, Judge(w.facts()).GroupsBackSeconds, 0.01)
}
