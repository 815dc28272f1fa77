package coalesce

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// Recent keeps the newest answer to a question that many callers have. One of them asks at a time, and the others take its
// answer if that is recent enough for them. The zero value is ready.
type Recent[T any] struct {
	turn  turn.Turn
	asked time.Time
	value T // nobody may change it
	err   error
	ended time.Time
}

// Get returns the answer to a question that was asked after since, and calls ask if there is none. now is the clock. A failure
// counts only for the callers that were waiting for it.
func (r *Recent[T]) Get(
	ctx context.Context,
	now func() time.Time,
	since time.Time,
	ask func() (T, error),
) (value T, asked time.Time, err error) {
	came := now()
	if err := r.turn.Take(ctx); err != nil {
		return value, came, err
	}
	defer r.turn.End()
	if r.asked.After(since) && (r.err == nil || r.ended.After(came)) {
		return r.value, r.asked, r.err
	}
	asked = now()
	value, err = ask()
	if err == nil || ctx.Err() == nil { // the others have their own deadlines
		r.asked = asked
		r.value = value
		r.err = err
		r.ended = now()
	}
	return value, asked, err
}
