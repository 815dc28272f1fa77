package coalesce

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
)

// ResponseCache keeps the newest response to a request that many callers need. Only one caller sends the request at a time. The other
// callers reuse the response if it is recent enough for them. The zero value is ready for use.
type ResponseCache[T any] struct {
	lock      ctxsync.Lock
	requested time.Time
	value     T // shared by all callers, so it must not be modified
	err       error
	ended     time.Time
}

// Get returns the response to a request that was sent after since. If the cache has no such response, Get calls request. now returns the
// current time. A cached error is returned only to the callers that were already waiting when the request failed.
func (r *ResponseCache[T]) Get(
	ctx context.Context,
	now func() time.Time,
	since time.Time,
	request func() (T, error),
) (value T, requested time.Time, err error) {
	called := now()
	if err := r.lock.Acquire(ctx); err != nil {
		return value, called, err
	}
	defer r.lock.Release()
	if r.requested.After(since) && (r.err == nil || r.ended.After(called)) {
		return r.value, r.requested, r.err
	}
	requested = now()
	value, err = request()
	if err == nil || ctx.Err() == nil {
		// A failure after this caller's context has ended is not cached, because the other callers have their own deadlines.
		r.requested = requested
		r.value = value
		r.err = err
		r.ended = now()
	}
	return value, requested, err
}
