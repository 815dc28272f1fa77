package engine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// The destination's log cleaner keeps the latest record of each key, even if that record is hidden from clients. So the cleaner must not
// run while hidden records follow visible ones. An ordinary min.compaction.lag.ms would not delay the cleaner, because mirrored records
// keep their old timestamps. [topicrules.CleanerPauseConfigs] lists the configs that do suspend it.

// A failover goes on despite these errors of [Cleaner.Hold] (stopping_compacted_latest.go).
var (
	// ErrCannotSuspendCleaner says that the destination refuses or ignores every config that would suspend its log cleaner.
	ErrCannotSuspendCleaner = errors.New("the destination's cleaner can't be switched off")
	// ErrCleanerContested says that the log cleaner is suspended now, but somebody keeps reverting the configs that suspend it.
	ErrCleanerContested = errors.New("somebody keeps taking back the topic's configs")
)

// Cleaner is the interface through which a partition suspends and resumes log compaction of its destination topic, by changing the topic's
// configs. Compaction is suspended while a compacted partition is copied again, because the log cleaner could otherwise keep hidden records
// in place of visible ones.
type Cleaner interface {
	// Was returns the topic's original values of the configs that Hold changes, from before any partition called Hold. An empty value means
	// that the config was not set. A nil map means that compaction can't be suspended.
	Was(ctx context.Context, topic string) (map[string]string, error)
	// Hold suspends compaction. It succeeds only if every broker has the new configs.
	Hold(ctx context.Context, topic string) error
	// Release restores the topic's original configs, which are given in was. While another partition of the topic still needs compaction to
	// be suspended, Release does nothing and returns false.
	Release(ctx context.Context, topic string, partition int32, was map[string]string) (bool, error)
}

// noCleaner is a [Cleaner] that never suspends log compaction. An engine uses it if [Options] has no Cleaner.
type noCleaner struct{}

func (noCleaner) Was(context.Context, string) (map[string]string, error) { return nil, nil }
func (noCleaner) Hold(context.Context, string) error                     { return nil }
func (noCleaner) Release(context.Context, string, int32, map[string]string) (bool, error) {
	return true, nil
}

// resuspendInterval is how often the configs that suspend the log cleaner are set again. An operator may have reverted them, and so may a
// config sync that was already running on another instance.
const resuspendInterval = 5 * time.Second

// suspendCleaner suspends compaction while a compacted log is copied again from the source, so that clients can go on reading the old
// records. If somebody keeps reverting the configs (ErrCleanerContested), it still returns nil. Nothing is lost for good in that case,
// because every record is fetched from the source again.
func (p *Partition) suspendCleaner(ctx context.Context) error {
	if err := p.trySuspendCleaner(ctx); !errors.Is(err, ErrCleanerContested) {
		return err
	}
	return nil
}

// trySuspendCleaner stores the topic's original configs in the ledger, and then suspends compaction.
func (p *Partition) trySuspendCleaner(ctx context.Context) error {
	if p.rec.Cleaner == nil {
		was, err := p.eng.Cleaner.Was(ctx, p.topic)
		if err != nil {
			return err
		}
		if was != nil {
			if err := p.put(ctx, func(r *ledger.PartitionState) { r.Cleaner = was }); err != nil {
				return err
			}
		}
	}
	err := p.eng.Cleaner.Hold(ctx, p.topic)
	if err == nil || errors.Is(err, ErrCleanerContested) {
		p.mu.Lock()
		p.suspendedAt = time.Now()
		p.mu.Unlock()
		time.AfterFunc(resuspendInterval, p.task.Wake)
	}
	return err
}

// resuspendDue reports whether it is time to renew the suspension of the log cleaner. The topic configs that suspend it are set regularly,
// because somebody may have reverted them. The caller holds mu.
func (p *Partition) resuspendDue() bool {
	return p.rebuilding() && time.Since(p.suspendedAt) >= resuspendInterval
}

// mayResumeCleaner reports whether compaction is suspended without need. Compaction is suspended while a compacted log is copied again, and
// may resume once the ledger shows that this work has ended. The caller holds mu.
func (p *Partition) mayResumeCleaner() bool {
	return p.rec != nil && p.rec.Cleaner != nil && p.rec.Shadow == nil
}

// resumeCleaner resumes compaction by restoring the topic's original configs.
func (p *Partition) resumeCleaner(ctx context.Context) error {
	done, err := p.eng.Cleaner.Release(ctx, p.topic, p.partition, p.rec.Cleaner)
	switch {
	case err != nil:
		return fmt.Errorf("resume compaction of the topic: %w", err)
	case !done:
		p.sleep(ctx, time.Second)
		return nil
	}
	return p.put(ctx, func(r *ledger.PartitionState) { r.Cleaner = nil })
}
