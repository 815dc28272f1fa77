package mirror

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A stop's local copy (state_stopping_copy.go) appends old values of a key after its latest one. A cleaner that runs
// then removes the latest value before it is copied. So if the cleaner can't be kept off, the copy leaves out each
// record that a later one replaces, as the cleaner itself may. Whatever the cleaner then removes has been copied.

// holdForCopy suspends compaction. unheld reports that the copy can't rely on that.
func (p *Partition) holdForCopy(ctx context.Context) (unheld bool, err error) {
	if err = p.tryHold(ctx); errors.Is(err, errNoHold) || errors.Is(err, errHoldContested) {
		p.slog.Warn("the stop copies only the latest record of each key, because the cleaner may run meanwhile", "why", err)
		return true, nil
	}
	return false, err
}

// outrunCleaner renews the hold, or else finds the latest records from physical offset from on.
func (x *localCopy) outrunCleaner(ctx context.Context, view *epoch.Log, from int64) (err error) {
	if !x.unheld && time.Since(x.heldAt) >= guardEvery {
		if x.unheld, err = x.p.holdForCopy(ctx); err != nil {
			return err
		}
		x.heldAt = time.Now()
	}
	if !x.unheld || x.latest != nil {
		return nil
	}
	ahead, latest := &localCopy{st: chunks.Cursor{Position: x.st.Position, Floor: x.st.Floor, Epoch: x.st.Epoch}}, latestOffsets{}
	rec := protocol.NewRecoder(protocol.DefaultMaxOut)
	for end := view.Open().PStart; from < end; {
		records, aborted, err := x.p.dest.ReadStable(ctx, x.c, x.dst, from)
		if err != nil {
			return err
		}
		next, err := ahead.take(records, aborted, view, from, end)
		if err != nil {
			return err
		}
		if next == from {
			return fmt.Errorf("the destination returns no records at offset %d, but the local copy must reach %d: is a client's transaction open?", from, end)
		}
		for _, c := range ahead.todo {
			if err := rec.Records(c.Batch, func(r protocol.RecordView) bool {
				latest[keyDigest(r.Key)] = c.Base + int64(r.OffsetDelta)
				return true
			}); err != nil {
				return fault.New(fault.Destination, "the destination's batch at virtual offset %d can't be read: %w", c.Base, err)
			}
		}
		from = next
	}
	x.latest = latest
	return nil
}

// latestOffsets holds the offset of each key's latest committed record, by a digest of the key.
type latestOffsets map[[16]byte]int64

func keyDigest(key []byte) [16]byte {
	sum := sha256.Sum256(key)
	return [16]byte(sum[:16])
}

// thin returns the batches without the records that later ones replace. A nil map keeps all.
func (l latestOffsets) thin(batches []byte) (out []byte, err error) {
	if l == nil {
		return batches, nil
	}
	rec := protocol.NewRecoder(protocol.DefaultMaxOut)
	for len(batches) > 0 {
		var b protocol.Batch
		if b, batches, err = protocol.NextBatch(batches); err != nil {
			return nil, err
		}
		if base := b.BaseOffset(); !b.IsControl() {
			if b, err = rec.Thin(b, func(r protocol.RecordView) bool {
				return r.Key == nil || l[keyDigest(r.Key)] <= base+int64(r.OffsetDelta)
			}); err != nil {
				return nil, err
			}
		}
		out = append(out, b...)
	}
	return out, nil
}
