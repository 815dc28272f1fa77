package virtual

import (
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// Nothing that this instance and its connections have learned of a log earlier ever makes a response wrong. Between the requests, the
// history continues with truncations, losses, elections, retention, failovers and failbacks. Two connections read on from their positions,
// or from anywhere. ListOffsets is exact each time.
func TestQuestionsAlongAHistory(t *testing.T) {
	histories.Check(t, func(rt *rapid.T) {
		b := newBenchOn(t, rt)
		h := proxytest.NewHistory(rt, b.Broker.Part("m", 0))
		b.Mirror("m", 0, h.Log)
		id := b.SetTopicID("m", 1)
		conns := []*ConnState{{}, {}}
		stood := [][]int64{{0}, {0}} // where each stood, newest last
		for range rapid.IntRange(1, 40).Draw(rt, "steps") {
			switch op := rapid.IntRange(0, 9).Draw(rt, "what"); {
			case op < 6:
				drawStep(rt, h)
				continue
			case op == 6:
				if n := len(h.Part.Batches); n > 0 {
					h.DeleteBelow(h.Part.Batches[rapid.IntRange(0, n-1).Draw(rt, "from")].BaseOffset())
				}
				continue
			}
			lp := b.Mirror("m", 0, h.Log)
			lp.Live = &ledger.LocalState{}
			if knows := rapid.IntRange(0, 2).Draw(rt, "knows"); knows == 1 || len(h.Visible) == 0 {
				lp.Checkpoint = h.Checkpoint()
			} else if knows == 2 && !h.Native {
				lp.Live.Publish(ledger.Tail{
					VEnd:      h.End(),
					Position:  h.VEnd,
					PEnd:      max(h.PEnd, h.Log.Open().PStart),
					EverShown: h.VEnd,
					Gen:       h.Log.Open().Gen,
				})
			}
			i := rapid.IntRange(0, 1).Draw(rt, "conn")
			b.st = conns[i]
			if rapid.Bool().Draw(rt, "offsets") {
				if len(h.Visible) > 0 {
					checkOffsets(rt, b, h)
				}
				continue
			}
			rnd := rand.New(rand.NewPCG(rapid.Uint64().Draw(rt, "seed"), 1))
			start, end := min(h.Start(), h.VEnd), h.VEnd
			at := start + rnd.Int64N(end-start+1)
			if was := stood[i][rnd.IntN(len(stood[i]))]; rnd.IntN(3) > 0 && was >= start && was <= end {
				at = was
			}
			to := readSome(rt, b, h, id, at, rnd, 1+rnd.IntN(12))
			stood[i] = append(stood[i], at, to)
			stood[i] = stood[i][max(0, len(stood[i])-4):]
		}
	})
}
