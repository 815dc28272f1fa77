package mirror

import (
	"context"

	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
)

// ErrBareMirror means that the source's batches carry Lockstep's stamps: the
// source is a mirror itself, and its proxy was bypassed (hazard H18).
var ErrBareMirror = chunks.ErrBareMirror

// canceled reports whether the work is being shut down, so that its error means
// nothing.
func canceled(ctx context.Context) bool { return ctx.Err() != nil }
