// Package fault sorts the mirror's errors. A [Error] makes a partition FAILED. After any other error the work is
// tried again after a [Pause].
package fault

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// These kinds say why a partition fails. They are short, stable words for metrics and describe.
const (
	BareMirror  = "bare_mirror"
	Recreated   = "topic_recreated"
	Deleted     = "topic_deleted"
	Truncation  = "truncation"
	Foreign     = "foreign_records"
	Rejected    = "rejected_by_destination"
	Auth        = "authorization"
	SourceData  = "source_data"
	Ledger      = "ledger"
	Destination = "destination"
	Source      = "source"
	Loop        = "mirror_loop"
	// The source's own ledger can't be read, or not understood.
	SourceLedger = "source_ledger"
)

// Error is a problem that puts a partition into FAILED.
type Error struct {
	problem.Problem
	Permanent bool // only `recover` or a new start helps: no retry by itself
	err       error
}

// Of returns err as an Error of a kind.
func Of(kind string, err error) *Error {
	return &Error{Problem: problem.Problem{Kind: kind, Blocks: true, Cause: fmt.Sprint(err)}, err: err}
}

func (f *Error) Error() string { return f.Cause }

func (f *Error) Unwrap() error { return f.err }

// Outside reports whether a failure concerns rights or connections rather than the
// data. Such failures are retried without limit.
func (f *Error) Outside() bool {
	if f.Permanent {
		return false
	}
	switch f.Kind {
	case Auth, SourceLedger:
		return true
	}
	var ke *kerr.Error
	return !errors.As(f.err, &ke) && kconn.IsConnection(f.err)
}

// New returns a Error after which the partition tries again by itself.
func New(kind, format string, a ...any) error { return Of(kind, fmt.Errorf(format, a...)) }

// ForGood returns a permanent Error.
func ForGood(kind, format string, a ...any) error {
	f := Of(kind, problem.Errorf(format, a...))
	f.Permanent = true
	return f
}

// Code is the metric label of a broker's error code or of a connection's
// error.
func Code(err error) string {
	var ke *kerr.Error
	if errors.As(err, &ke) {
		return ke.Message
	}
	return kconn.Name(err)
}

// These bound the pause after an error that doesn't make the partition FAILED, such as an unreachable broker or a
// missing leader.
const (
	PauseMin = 100 * time.Millisecond
	PauseMax = 5 * time.Second
)

// Pause is the pause after n earlier failures in a row.
func Pause(n int, first, most time.Duration) time.Duration {
	return backoff.Spread(backoff.Doubled(n, first, most), 5)
}
