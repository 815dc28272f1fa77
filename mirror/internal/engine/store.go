package engine

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
)

// extendedStore is the engine's internal interface to the ledger. It adds methods to [Store] for extra ledger entries (notes), the other
// instances' versions, and the state of a switch. The public Store can't gain these methods, because code outside Lockstep implements it.
type extendedStore interface {
	Store
	ledger.Notes
	// PutWithNotes is like Put, but also writes the non-nil notes in the same ledger transaction.
	PutWithNotes(ctx context.Context, r *ledger.PartitionState, notes ...*ledger.Note) error
	// HasOlderInstance reports whether any running instance is too old to read the ledger's newest format.
	HasOlderInstance() bool
	ClientLocation(mirror string) ledger.ClientLocation
}

var _ extendedStore = (*ownership.Store)(nil)

func extendStore(s Store) extendedStore {
	if extended, ok := s.(extendedStore); ok {
		return extended
	}
	return storeAdapter{s}
}

// storeAdapter adds default versions of the engine's further ledger methods to a plain [Store]. It is for an engine that runs without the
// mirror's manager. It stores only the partitions' states. It reports that there is no switch, and that no instance runs an older release
// of Lockstep.
type storeAdapter struct{ Store }

func (s storeAdapter) PutWithNotes(ctx context.Context, r *ledger.PartitionState, _ ...*ledger.Note) error {
	return s.Put(ctx, r)
}

func (storeAdapter) HasOlderInstance() bool { return false }

func (storeAdapter) Note(_, _ string) *ledger.Note { return nil }

func (storeAdapter) ClientLocation(string) ledger.ClientLocation { return ledger.ClientLocation{} }
