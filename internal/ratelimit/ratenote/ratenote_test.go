package ratenote

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ratelimit"
)

type notes map[[2]string]*ledger.Note

func (all notes) Note(subject, id string) *ledger.Note { return all[[2]string{subject, id}] }

func (all notes) PutNotes(_ context.Context, list ...*ledger.Note) error {
	for _, n := range list {
		all[[2]string{n.Subject, n.ID}] = n
		if n.Value == nil {
			delete(all, [2]string{n.Subject, n.ID})
		}
	}
	return nil
}

func TestAVerbOverridesTheConfiguration(t *testing.T) {
	all := notes{}
	require.EqualValues(t, 7, Limit(all, "m", 7))
	for _, set := range []int64{5, 0} {
		require.NoError(t, Set(t.Context(), all, "m", &set))
		require.Equal(t, set, Limit(all, "m", 7))
	}
	require.NoError(t, Set(t.Context(), all, "m", nil))
	require.EqualValues(t, 7, Limit(all, "m", 7))
}

// Each instance has live traffic in MB/s, and may have an endless backlog. The limit is 10 MB/s.
func TestInstancesHoldToTheLimitTogether(t *testing.T) {
	const mb, seconds = 1e6, 200
	type load struct {
		live    float64
		backlog bool
	}
	for name, x := range map[string]struct {
		loads []load
		want  []float64
	}{
		"alone":                    {[]load{{0, true}}, []float64{10}},
		"equal backlogs":           {[]load{{0, true}, {0, true}}, []float64{5, 5}},
		"an idle one wastes none":  {[]load{{0, true}, {0, false}}, []float64{10, 0}},
		"live traffic goes first":  {[]load{{0, true}, {8, false}}, []float64{2, 8}},
		"live traffic is too much": {[]load{{20, false}, {20, false}}, []float64{5, 5}},
		"five":                     {[]load{{1, true}, {0, true}, {3, false}, {0, true}, {0, false}}, []float64{3, 2, 3, 2, 0}},
	} {
		all := notes{}
		now := time.Unix(1e9, 0)
		n := len(x.loads)
		sharers := make([]Sharer, n)
		readers := make([]ratelimit.Reader, n)
		owned := make([][]int32, n)
		waiting, got := make([]int, n), make([]float64, n)
		for i := range n {
			readers[i].Limiter = &ratelimit.Limiter{}
			sharers[i] = Sharer{Mirror: "m", View: all, Writer: all, Limiter: readers[i].Limiter}
		}
		for home := range int32(ledger.Partitions) {
			owned[int(home)%n] = append(owned[int(home)%n], home)
		}
		for tick := range seconds * 50 {
			now = now.Add(20 * time.Millisecond)
			for i, load := range x.loads {
				if tick%50 == 0 {
					require.NoError(t, sharers[i].Step(t.Context(), now, 10*mb, owned[i]))
				}
				waiting[i] += int(load.live * mb / 50)
				p := readers[i].Permit(now, load.backlog, 16<<20)
				var live, backlog int
				if p.CaughtUp {
					live = min(waiting[i], int(p.MaxBytes))
				}
				if p.Backlog && load.backlog {
					backlog = int(p.MaxBytes) - live
				}
				readers[i].Done(now, p, live, backlog)
				waiting[i], got[i] = waiting[i]-live, got[i]+float64(live+backlog)/mb/seconds
			}
		}
		require.InDeltaSlice(t, x.want, got, 0.4, name)
	}
}
