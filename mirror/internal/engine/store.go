package engine

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
)

// wholeStore is all that an engine asks of the ledger. The public Store can't gain methods, because others implement it.
type wholeStore interface {
	Store
	ledger.Notes
	// PutNoted is like Put, and stores the notes that are not nil in the same transaction.
	PutNoted(ctx context.Context, r *ledger.PartitionState, notes ...*ledger.Note) error
	// OlderInstance reports whether an instance runs that can't read the newest format.
	OlderInstance() bool
	Clients(mirror string) ledger.ClientLocation
}

var _ wholeStore = (*ownership.Store)(nil)

func wholeOf(s Store) wholeStore {
	if whole, ok := s.(wholeStore); ok {
		return whole
	}
	return bareStore{s}
}

// bareStore serves an engine without a manager. Such an engine makes no notes, and knows no instances and no switch.
type bareStore struct{ Store }

func (s bareStore) PutNoted(ctx context.Context, r *ledger.PartitionState, _ ...*ledger.Note) error {
	return s.Put(ctx, r)
}

func (bareStore) OlderInstance() bool { return false }

func (bareStore) Note(_, _ string) *ledger.Note { return nil }

func (bareStore) Clients(string) ledger.ClientLocation { return ledger.ClientLocation{} }
