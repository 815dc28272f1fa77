package engine

import (
	"slices"
	"strings"
	"testing"
	"time"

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
						return b.partition(func(p *Partition) bool { return p.syncState().Tail.Position == position })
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

// The last stable offset stands still behind an open transaction, so the mirror seems caught up. But its successor gets only what
// the spool has.
func TestASuccessorVouchesOnlyForWhatOutlivedTheOwner(t *testing.T) {
	t.Parallel()
	for name, spooled := range map[string]bool{"in memory": false, "in the spool": true} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b, _ := txnSites(t)
				if spooled {
					b.spoolAfter = 1
				}
				a.play(".")
				b.mirrors(a)
				b.reads(0)
				time.Sleep(time.Second)
				a.play("a .")
				acknowledged := time.Now()
				b.holdsAll()
				time.Sleep(time.Second)
				for _, cp := range b.eng.Checkpoints() {
					b.store.checkpoint(cp)
				}
				a.cutOff()
				b.run()
				heard := b.stopped().Left.Heard
				require.Equal(t, spooled, slices.Contains(b.offsets(), 2))
				require.NotZero(t, heard)
				require.Equal(t, spooled, heard.After(acknowledged))
			})
		})
	}
}
