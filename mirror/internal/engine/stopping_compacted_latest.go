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

// A failover may append a compacted log's visible records to the same log again (stopping_compacted.go). An old value of a key then lands
// after the key's latest value. If the log cleaner ran at that moment, it would remove the latest value before that value is appended too.
// So if the cleaner can't be suspended, the failover appends only the latest record of each key. The cleaner can then remove only records
// that are superseded or already appended.

// suspendCleanerForCopy suspends compaction while a failover appends a compacted log's visible records to the same log again. cleanerMayRun
// reports that the suspension has failed or is unreliable.
func (p *Partition) suspendCleanerForCopy(ctx context.Context) (cleanerMayRun bool, err error) {
	err = p.trySuspendCleaner(ctx)
	if errors.Is(err, ErrCannotSuspendCleaner) || errors.Is(err, ErrCleanerContested) {
		p.slog.Warn("the failover copies only the latest record of each key, because the cleaner may run meanwhile", "why", err)
		return true, nil
	}
	return false, err
}

// guardAgainstCleaner keeps compaction from destroying records that the failover has yet to append again. It regularly renews the configs
// that suspend the log cleaner, because somebody may revert them. If the suspension is unreliable, guardAgainstCleaner finds the latest
// remaining record of each key, so that only these records are appended.
func (x *localCopy) guardAgainstCleaner(ctx context.Context) (err error) {
	if !x.cleanerMayRun && time.Since(x.suspendedAt) >= topics.GuardInterval {
		x.cleanerMayRun, err = x.p.suspendCleanerForCopy(ctx)
		if err != nil {
			return err
		}
		x.suspendedAt = time.Now()
	}
	if !x.cleanerMayRun || x.latest != nil {
		return nil
	}
	x.latest = latestOffsets{}
	rec := protocol.NewRecoder(protocol.DefaultMaxOut)
	return x.forEachBatch(ctx, x.st.Position, func(b protocol.Batch, _ batchFlags) error {
		if err := rec.Records(b, func(r protocol.RecordView) bool {
			x.latest[keyDigest(r.Key)] = b.BaseOffset() + int64(r.OffsetDelta)
			return true
		}); err != nil {
			return fault.New(fault.Destination, "the destination's batch with offset %d can't be read: %w", b.BaseOffset(), err)
		}
		return nil
	})
}

// latestOffsets maps the digest of each record key in a compacted partition to the offset of that key's latest committed record. When a
// failover copies the partition while the log cleaner may run, it uses the map to copy only these records.
type latestOffsets map[[16]byte]int64

func keyDigest(key []byte) [16]byte {
	sum := sha256.Sum256(key)
	return [16]byte(sum[:16])
}

// dropSuperseded returns b without the records whose keys have later records, or nil if no record is left. If l is nil, b is returned
// unchanged.
func (l latestOffsets) dropSuperseded(rec *protocol.Recoder, b protocol.Batch) (protocol.Batch, error) {
	if l == nil {
		return b, nil
	}
	return rec.Thin(b, func(r protocol.RecordView) bool {
		return r.Key == nil || l[keyDigest(r.Key)] <= b.BaseOffset()+int64(r.OffsetDelta)
	})
}
