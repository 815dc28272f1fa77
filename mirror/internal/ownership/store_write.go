package ownership

import "context"

// Write runs any other write to ledger partition n. It checks the ownership and recovers from a failed transaction, as
// [Store.Put] does.
func (o *Store) Write(ctx context.Context, n int32, put func() error) error {
	return o.write(ctx, n, put)
}
