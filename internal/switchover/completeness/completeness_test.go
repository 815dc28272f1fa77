package completeness

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWhatNobodyHasLookedAtProvesNothing(t *testing.T) {
	require.Empty(t, Result{}.Assurance())
	for _, e := range []Evidence{
		{},
		{Listed: true, Topics: []Topic{{}}},
		{Listed: true, Topics: []Topic{{Partitions: []Partition{{}}}}},
		{Listed: true, Topics: []Topic{{Disposition: Moved, Partitions: []Partition{{}}}}},
		{Listed: true, Topics: []Topic{{New: true, Partitions: []Partition{{}}}}},
	} {
		r := Judge(e)
		require.Empty(t, r.Assurance())
		require.True(t, r.Reasons()[0].Blocks())
	}
}

func TestJudge(t *testing.T) {
	type change func(*Evidence, *Topic, *Partition)
	seen := map[Kind]bool{}
	for name, c := range map[string]struct {
		want   Kind
		change change
	}{
		"equal":   {complete, func(*Evidence, *Topic, *Partition) {}},
		"an echo": {complete, func(_ *Evidence, _ *Topic, p *Partition) { *p = Partition{IsReverseCopy: true} }},
		"an empty namesake": {complete, func(_ *Evidence, t *Topic, p *Partition) {
			t.Disposition = Moved
			p.Start = 7
			p.Copy = Copy{}
		}},
		"short":            {Differs, func(_ *Evidence, _ *Topic, p *Partition) { p.End++ }},
		"long":             {Differs, func(_ *Evidence, _ *Topic, p *Partition) { p.End-- }},
		"grown":            {WrittenInFence, func(_ *Evidence, _ *Topic, p *Partition) { p.End, p.Grown = 8, 1 }},
		"grown and copied": {WrittenInFence, func(_ *Evidence, _ *Topic, p *Partition) { p.Grown = 1 }},
		"an empty addition": {
			Uncopied, func(_ *Evidence, t *Topic, _ *Partition) { t.Partitions = append(t.Partitions, Partition{Read: true}) },
		},
		"new with records":   {Uncopied, func(_ *Evidence, t *Topic, p *Partition) { t.New, p.Copy = true, Copy{} }},
		"a namesake":         {MovedUncopied, func(_ *Evidence, t *Topic, p *Partition) { t.Disposition, p.Copy = Moved, Copy{} }},
		"late":               {MovedThenWritten, func(_ *Evidence, t *Topic, p *Partition) { t.Disposition, p.End = Moved, 8 }},
		"replaced":           {Replaced, func(_ *Evidence, t *Topic, _ *Partition) { t.Replaced = true }},
		"torn":               {Torn, func(_ *Evidence, _ *Topic, p *Partition) { p.Copy.Torn = true }},
		"unread":             {Unread, func(_ *Evidence, _ *Topic, p *Partition) { p.Read = false }},
		"unlisted":           {Unlisted, func(e *Evidence, _ *Topic, _ *Partition) { e.Listed = false }},
		"waived":             {Waived, func(_ *Evidence, _ *Topic, p *Partition) { p.Waived = true }},
		"outlived":           {ReplacedWithWarning, func(_ *Evidence, t *Topic, _ *Partition) { t.Replaced, t.Warned = true, true }},
		"trimmed":            {Trimmed, func(_ *Evidence, _ *Topic, p *Partition) { p.Copy.Oldest = OldestLost }},
		"uncompared":         {Uncompared, func(_ *Evidence, _ *Topic, p *Partition) { p.Copy.Oldest = OldestUnknown }},
		"denied":             {Denied, func(_ *Evidence, t *Topic, _ *Partition) { t.Denied, t.Partitions = true, nil }},
		"denied, unselected": {LeftOut, func(_ *Evidence, t *Topic, _ *Partition) { t.Denied, t.Disposition = true, Unselected }},
		"a namesake, unread": {Unread, func(_ *Evidence, t *Topic, p *Partition) { t.Disposition, *p = Moved, Partition{} }},
		"hidden":             {Hidden, func(e *Evidence, _ *Topic, _ *Partition) { e.Hidden = 1 }},
		"gone":               {Gone, func(_ *Evidence, t *Topic, _ *Partition) { t.Gone = true }},
		"new and empty":      {Empty, func(_ *Evidence, t *Topic, p *Partition) { t.New, *p = true, Partition{Read: true} }},
		"open":               {Open, func(_ *Evidence, _ *Topic, p *Partition) { p.Copy.Open = true }},
		"unselected":         {LeftOut, func(_ *Evidence, t *Topic, _ *Partition) { t.Disposition = Unselected }},
		"unseen":             {MaybeHidden, func(e *Evidence, _ *Topic, _ *Partition) { e.MayHideTopics = true }},
		"begun":              {OldestSkipped, func(_ *Evidence, _ *Topic, p *Partition) { p.Copy.SkipsOldest = true }},
	} {
		e := Evidence{Listed: true, Topics: []Topic{
			{Name: "orders", Partitions: []Partition{{Read: true, End: 7, Copy: Copy{Exists: true, End: 7, Oldest: OldestKept}}}},
			{Name: "staying", Disposition: MovesLater},
			{Name: "__consumer_offsets", Disposition: Unwanted},
		}}
		c.change(&e, &e.Topics[0], &e.Topics[0].Partitions[0])
		r := Judge(e)
		for k := Differs; k < kinds; k++ {
			require.Equal(t, k == c.want, len(r.Of(k)) > 0, "%s: kind %d", name, k)
		}
		seen[c.want] = true
		switch c.want {
		case complete:
			require.Equal(t, "Nothing is missing.", r.Assurance(), name)
		case LeftOut, OldestSkipped:
			require.Regexp(t, "^Nothing is missing but .*orders", r.Assurance(), name)
		case MaybeHidden:
			require.Regexp(t, "^Nothing is missing but .*may not describe", r.Assurance(), name)
		case Open, Unlisted, Hidden:
			require.Empty(t, r.Assurance(), name)
		default:
			require.Empty(t, r.Assurance(), name)
			f := r.BeforeMove(r.Reasons()[0])
			require.Contains(t, f.Cause, "orders", name)
			require.Equal(t, c.want.Blocks(), f.Remedy != "", "%s: a refusal needs a remedy", name)
		}
	}
	require.Len(t, seen, int(kinds))
}
