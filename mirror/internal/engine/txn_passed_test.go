package engine

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// Z3: the open generation has had only aborted records, and committed ones wait in the spool behind them. Then the source is lost,
// and one owner after the other opens a generation. None of them lives to write a checkpoint.
func TestZ3NewOwnersKeepWhatWasPassed(t *testing.T) {
	t.Parallel()
	for name, before := range map[string]string{"behind a batch": ". .", "in an empty log": ""} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, _ := txnSites(t)
				b.spoolAfter = 1
				n := int64(len(strings.Fields(before)))
				takeOver := func() {
					gen := b.rec().Log.Open().Gen
					b.run()
					eventually(t, "a new generation", func() bool { return b.rec().Log.Open().Gen != gen })
				}
				passes := func(position int64) {
					eventually(t, "the position", func() bool {
						return b.partition(func(p *Partition) bool { return p.look().Tail.Position == position })
					})
				}
				a.play(before)
				b.mirrors(a)
				b.holdsAll()
				passes(n)
				takeOver()
				a.play("a a-")
				passes(n + 2)
				a.play("b")
				b.spooledAll()
				a.play(".")
				b.spooledAll()
				for _, cp := range b.eng.Checkpoints() {
					b.store.checkpoint(cp)
				}
				require.Equal(t, n+2, b.part().Checkpoint.Position)

				a.cutOff()
				takeOver()
				takeOver()
				passes(n + 2)
				require.Equal(t, n+4, b.stopped().Pairs[0].LMO)
				require.Equal(t, a.records(), b.records())
			})
		})
	}
}
