package engine

import (
	"context"
	"crypto/sha256"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A stop's local copy (stopping_compacted.go) appends old values of a key after its latest one. A cleaner that runs
// then removes the latest value before it is copied. So if the cleaner can't be kept off, the copy leaves out each
// record that a later one replaces, as the cleaner itself may. Whatever the cleaner then removes has been copied.

// holdForCopy suspends compaction. unheld reports that the copy can't rely on that.
func (p *Partition) holdForCopy(ctx context.Context) (unheld bool, err error) {
	err = p.tryHold(ctx)
	if errors.Is(err, ErrNoHold) || errors.Is(err, ErrHoldContested) {
		p.slog.Warn("the failover copies only the latest record of each key, because the cleaner may run meanwhile", "why", err)
		return true, nil
	}
	return false, err
}

// outrunCleaner renews the hold, or else finds the latest records among those that are not copied yet.
func (x *localCopy) outrunCleaner(ctx context.Context) (err error) {
	if !x.unheld && time.Since(x.heldAt) >= topics.GuardEvery {
		x.unheld, err = x.p.holdForCopy(ctx)
		if err != nil {
			return err
		}
		x.heldAt = time.Now()
	}
	if !x.unheld || x.latest != nil {
		return nil
	}
	x.latest = latestOffsets{}
	rec := protocol.NewRecoder(protocol.DefaultMaxOut)
	return x.each(ctx, x.st.Position, func(b protocol.Batch, _ traits) error {
		if err := rec.Records(b, func(r protocol.RecordView) bool {
			x.latest[keyDigest(r.Key)] = b.BaseOffset() + int64(r.OffsetDelta)
			return true
		}); err != nil {
			return fault.New(fault.Destination, "the destination's batch with offset %d can't be read: %w", b.BaseOffset(), err)
		}
		return nil
	})
}

// latestOffsets holds the offset of each key's latest committed record, by a digest of the key.
type latestOffsets map[[16]byte]int64

func keyDigest(key []byte) [16]byte {
	sum := sha256.Sum256(key)
	return [16]byte(sum[:16])
}

// thin returns a batch without the records that later ones replace, or nil if none is left. A nil map keeps all.
func (l latestOffsets) thin(rec *protocol.Recoder, b protocol.Batch) (protocol.Batch, error) {
	if l == nil {
		return b, nil
	}
	return rec.Thin(b, func(r protocol.RecordView) bool {
		return r.Key == nil || l[keyDigest(r.Key)] <= b.BaseOffset()+int64(r.OffsetDelta)
	})
}
