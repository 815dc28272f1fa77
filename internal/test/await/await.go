// Package await lets a test wait for a condition.
package await

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// Poll holds the interval and the time limit with which a test checks a condition until the condition is true. The condition runs on the
// caller's goroutine, so it may fail the test.
type Poll struct {
	Every time.Duration // the pause between two checks
	Limit time.Duration // Limit is the longest time to wait. If Limit is 0, only the context ends the wait.
}

// Overlap lets at least ten parallel tests run at a time, even if the machine has fewer cores. The flag -parallel overrides this number.
// Call Overlap in the TestMain of a package whose tests mostly wait for leases and timers.
func Overlap() {
	if err := flag.Set("test.parallel", strconv.Itoa(max(10, runtime.GOMAXPROCS(0)))); err != nil {
		panic(err)
	}
}

// permanentError wraps an error of a polled check, and tells [Poll.For] not to run the check again.
type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// Permanent wraps an error of a check, so that [Poll.For] returns the error at once instead of running the check again.
func Permanent(err error) error { return permanentError{err} }

// Unless returns nil if ok is true. Otherwise it returns an error with the formatted message.
func Unless(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// For calls check until check returns nil or a [Permanent] error. If the time runs out, the returned error includes the last error of
// check. The context that check gets is cancelled when the wait ends.
func (p Poll) For(ctx context.Context, check func(context.Context) error) error {
	if p.Limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, p.Limit)
		defer cancel()
	}
	for {
		err := check(ctx)
		if err == nil || errors.As(err, &permanentError{}) {
			return err
		}
		if !backoff.Sleep(ctx, p.Every) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// Until waits until ok returns true, and fails the test if the time runs out first.
func (p Poll) Until(ctx context.Context, t testing.TB, what string, ok func() bool) {
	t.Helper()
	err := p.For(ctx, func(context.Context) error { return Unless(ok(), "%s", what) })
	if err != nil {
		t.Fatalf("waited in vain: %v", err)
	}
}

// Eventually is like Until, but only the Poll's Limit ends the wait. So Eventually also works in a cleanup function, when the test's
// context is already cancelled.
func (p Poll) Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	p.Until(context.WithoutCancel(t.Context()), t, what, ok)
}
