package engine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// The destination's log cleaner keeps the later record of a key, even a dead one.
// It must therefore not run while live records precede dead ones. The floor for
// min.compaction.lag.ms is not enough, because mirrored records bring their old
// timestamps along. [topicrules.Holds] lists the configs that keep it away.

// These errors of Hold don't keep a partition from stopping (stopping_compacted_latest.go).
var (
	// ErrNoHold says that the destination refuses or ignores every way to do it.
	ErrNoHold = errors.New("the destination's cleaner can't be switched off")
	// ErrHoldContested says that the cleaner is off, but may not stay so.
	ErrHoldContested = errors.New("somebody keeps taking back the topic's configs")
)

// Cleaner lets a partition suspend compaction of its destination topic.
type Cleaner interface {
	// Was returns the topic's own values of the configs that Hold changes, as they
	// were before any partition's Hold; "" means not set. A nil map means that
	// compaction can't be suspended.
	Was(ctx context.Context, topic string) (map[string]string, error)
	// Hold suspends compaction. It succeeds only if every broker has the new configs.
	Hold(ctx context.Context, topic string) error
	// Release restores the configs. It does nothing and returns false while another
	// partition of the topic still needs the hold.
	Release(ctx context.Context, topic string, partition int32, was map[string]string) (bool, error)
}

type noCleaner struct{}

func (noCleaner) Was(context.Context, string) (map[string]string, error) { return nil, nil }
func (noCleaner) Hold(context.Context, string) error                     { return nil }
func (noCleaner) Release(context.Context, string, int32, map[string]string) (bool, error) {
	return true, nil
}

// holdAgain is how often a hold is renewed. An operator, or a sync of another
// instance that was already under way, may have undone it.
const holdAgain = 5 * time.Second

// holdCleaner suspends compaction for a shadow that is filled from the source. Such a shadow can do with a contested
// hold, because it gets every record again.
func (p *Partition) holdCleaner(ctx context.Context) error {
	if err := p.tryHold(ctx); !errors.Is(err, ErrHoldContested) {
		return err
	}
	return nil
}

// tryHold suspends compaction, after storing the previous configs in the ledger.
func (p *Partition) tryHold(ctx context.Context) error {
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
	if err == nil || errors.Is(err, ErrHoldContested) {
		p.mu.Lock()
		p.heldAt = time.Now()
		p.mu.Unlock()
		time.AfterFunc(holdAgain, p.wake.Wake)
	}
	return err
}

// holdDue reports whether the hold must be renewed. The caller holds mu.
func (p *Partition) holdDue() bool { return p.shadowing() && time.Since(p.heldAt) >= holdAgain }

// releasable reports whether compaction may resume, which is once the switch to
// the shadow log has been read back from the ledger. The caller holds mu.
func (p *Partition) releasable() bool {
	return p.rec != nil && p.rec.Cleaner != nil && p.rec.Shadow == nil
}

// releaseCleaner puts the topic's configs back.
func (p *Partition) releaseCleaner(ctx context.Context) error {
	done, err := p.eng.Cleaner.Release(ctx, p.topic, p.partition, p.rec.Cleaner)
	switch {
	case err != nil:
		return fmt.Errorf("resume compaction of the topic: %w", err)
	case !done:
		p.rest(ctx, time.Second)
		return nil
	}
	return p.put(ctx, func(r *ledger.PartitionState) { r.Cleaner = nil })
}
