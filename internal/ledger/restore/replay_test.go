package restore

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// history writes a physical log of batches with ten records each.
type history struct {
	p       int64
	batches []epoch.Batch
	stops   map[int64]*epoch.Opening
	last    *Failover // the newest description, or nil
}

func (h *history) put(b epoch.Batch, count int64) {
	b.P = h.p
	b.Count = count
	b.VCount = count
	h.batches, h.p = append(h.batches, b), h.p+count
}

func (h *history) mirror(gen int16, e int32, vs ...int64) {
	for _, v := range vs {
		h.put(epoch.Batch{Stamped: true, Gen: gen, V: v, Epoch: e}, 10)
	}
}

func (h *history) client() { h.put(epoch.Batch{}, 10) }

// removed skips a batch that retention or the cleaner has taken.
func (h *history) removed() { h.p += 10 }

// stop adds a failover as an earlier release made it. chain is the leader epoch history, as pairs of epoch and start offset.
func (h *history) stop(gen int16, lmo int64, chain ...int64) {
	o := &epoch.Opening{V: 1, LMO: lmo, Gen: gen, Bump: 1000 * int32(len(h.stops)+1), Start: chain[1]}
	for i := 0; i < len(chain); i += 2 {
		o.Chain = o.Chain.Assign(int32(chain[i]), chain[i+1])
	}
	h.stops[h.p] = o
	h.put(epoch.Batch{Stamped: true, Gen: gen, V: lmo, Flags: epoch.FlagHidden}, 1)
}

// shown replays the log, and lists the batches that a reader then gets as physical>virtual offsets.
func (h *history) shown() (string, error) {
	r := newLogReplay()
	if h.last != nil {
		r.resume(h.last)
	}
	for _, b := range h.batches {
		if b.P < r.next {
			continue
		}
		if err := r.add(b, h.stops[b.P]); err != nil {
			return "", err
		}
	}
	l, err := r.result(h.p, 0)
	if l == nil || err != nil {
		return "the brokers' offsets", err
	}
	var out []string
	w := l.Walk(0, false).Lenient(l.Open().PStart)
	for _, b := range h.batches {
		if at, verdict := w.Next(b); verdict == epoch.Live && (l.Spans[at.Span].PEnd < 0 || b.P < l.Spans[at.Span].PEnd) {
			out = append(out, fmt.Sprintf("%d>%d", at.P, at.V))
		}
	}
	return strings.Join(out, " ") + ", " + string(l.Open().Kind), nil
}

func TestReplay(t *testing.T) {
	for name, tc := range map[string]struct {
		write       func(h *history)
		shown, fail string
	}{
		"mirroring":       {write: func(h *history) { h.mirror(1, 0, 500, 510) }, shown: "0>500 10>510, mirrored"},
		"never written":   {write: func(*history) {}, shown: "the brokers' offsets"},
		"only by clients": {write: func(h *history) { h.client() }, shown: "the brokers' offsets"},
		"stopped": {
			write: func(h *history) { h.mirror(1, 0, 500); h.stop(1, 510, 0, 500); h.client() },
			shown: "0>500 11>510, native",
		},
		"only the stop": {
			write: func(h *history) { h.removed(); h.stop(1, 510, 0, 500); h.removed(); h.client() },
			shown: "21>520, native",
		},
		"stop tried twice": {
			write: func(h *history) { h.mirror(1, 0, 0); h.stop(1, 10, 0, 0); h.stop(1, 10, 0, 0); h.client() }, shown: "0>0 12>10, native",
		},
		"repeated and late writes": {
			write: func(h *history) { h.mirror(1, 0, 0, 10); h.mirror(3, 0, 10); h.mirror(1, 0, 20); h.mirror(3, 0, 20) },
			shown: "0>0 20>10 40>20, mirrored",
		},
		"a batch was lost": {write: func(h *history) { h.mirror(1, 0, 0, 20); h.mirror(2, 0, 10, 20) }, shown: "0>0 20>10 30>20, mirrored"},
		"compacted":        {write: func(h *history) { h.mirror(1, 0, 0); h.removed(); h.mirror(1, 0, 20) }, shown: "0>0 20>20, mirrored"},
		"a direct write":   {write: func(h *history) { h.mirror(1, 0, 0); h.client(); h.mirror(1, 0, 10) }, shown: "0>0 20>10, mirrored"},
		"generations wrap": {write: func(h *history) { h.mirror(32767, 0, 0); h.mirror(0, 0, 10) }, shown: "0>0 10>10, mirrored"},
		"a cut, then a stop": {write: func(h *history) {
			h.mirror(1, 0, 0)
			h.stop(1, 10, 0, 0)
			h.client()
			h.mirror(2, 1, 10)
			h.stop(2, 20, 0, 0, 1, 10)
			h.client()
		}, shown: "0>0 21>10 32>20, native"},
		"a former source": {
			write: func(h *history) {
				h.removed()
				h.client()
				h.client()
				h.mirror(1, 1000, 20)
				h.stop(1, 30, 0, 10, 1000, 20)
			}, shown: "10>10 30>20, native",
		},

		"all is gone":      {write: func(h *history) { h.removed() }, fail: "removed all its batches"},
		"the stop is gone": {write: func(h *history) { h.removed(); h.client() }, fail: "description of the failover"},
		"that, then a failback": {
			write: func(h *history) { h.removed(); h.client(); h.mirror(2, 1, 520); h.stop(2, 530, 0, 0, 1, 520) },
			fail:  "description of the failover",
		},
		"rewritten": {
			write: func(h *history) { h.removed(); h.mirror(1, 0, 0); h.client() },
			fail:  "description of the failover",
		},
		"a cut without a stop": {write: func(h *history) { h.mirror(1, 0, 0, 10); h.mirror(2, 1, 10) }, fail: "no later failover"},
		"a cut that wrote little": {
			write: func(h *history) { h.mirror(1, 0, 0, 10); h.stop(2, 20, 0, 0, 1, 10) },
			fail:  "another leader epoch",
		},
		"another topic's records": {write: func(h *history) { h.mirror(1, 5, 0); h.mirror(2, 0, 10) }, fail: "epochs fall"},
		"an unfinished copy":      {write: func(h *history) { h.mirror(1, 0, 0, 10, 20); h.mirror(3, 0, 0) }, fail: "offset 10 of 30"},
		"a copy without its head": {
			write: func(h *history) { h.mirror(1, 0, 0, 10); h.removed(); h.mirror(3, 0, 10) },
			fail:  "written again",
		},
		"a stop over dead ones": {
			write: func(h *history) { h.mirror(1, 0, 0, 20); h.stop(1, 30, 0, 0) },
			fail:  "does not fit the batches around it",
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := &history{stops: map[int64]*epoch.Opening{}}
			tc.write(h)
			shown, err := h.shown()
			if tc.fail != "" {
				require.ErrorContains(t, err, tc.fail)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tc.shown, shown)
		})
	}
}
