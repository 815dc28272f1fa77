// Package fault classifies the mirror's errors. An [Error] puts a partition into the state FAILED. After any other error, the work is
// retried after a [Pause].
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

// These are the kinds of failure of a partition. They are short, stable words that appear in metrics and in the output of `lockstep
// describe`.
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
	// SourceLedger means that the source's own ledger can't be read or decoded.
	SourceLedger = "source_ledger"
)

// Error is an error that puts a mirrored partition into the state FAILED. It carries the kind of failure and the message for the operator.
type Error struct {
	problem.Problem
	// Permanent is true if the partition doesn't retry by itself. The operator must then run `recover`, or start mirroring the partition
	// anew.
	Permanent bool
	err       error
}

// Of wraps err in an Error of the given kind.
func Of(kind string, err error) *Error {
	return &Error{Problem: problem.Problem{Kind: kind, Blocks: true, Cause: fmt.Sprint(err)}, err: err}
}

func (f *Error) Error() string { return f.Cause }

func (f *Error) Unwrap() error { return f.err }

// IsExternal reports whether a failure concerns permissions or connections rather than the data. Such failures are retried without limit.
func (f *Error) IsExternal() bool {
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

// New returns an Error after which the partition retries by itself.
func New(kind, format string, a ...any) error { return Of(kind, fmt.Errorf(format, a...)) }

// NewPermanent returns an Error after which the partition doesn't retry by itself.
func NewPermanent(kind, format string, a ...any) error {
	f := Of(kind, problem.Errorf(format, a...))
	f.Permanent = true
	return f
}

// Code returns the metric label for a broker's error code or a connection's error.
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

// Pause returns how long to wait before a retry, after n earlier failures in a row.
func Pause(n int, first, most time.Duration) time.Duration {
	return backoff.Jitter(backoff.Doubled(n, first, most), 5)
}
