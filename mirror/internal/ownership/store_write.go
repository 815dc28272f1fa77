package ownership

import "context"

// Write calls put, which may write any kind of entry to ledger partition n. Like [Store.Put], Write checks the ownership first, and
// recovers from a failed transaction.
func (o *Store) Write(ctx context.Context, n int32, put func() error) error {
	return o.write(ctx, n, put)
}
