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

// Poll says how to wait. The condition runs on the caller's goroutine, so it may fail the test.
type Poll struct {
	Every time.Duration // the pause between two looks
	Limit time.Duration // 0: only the context ends the wait
}

// Overlap is for the TestMain of tests that mostly wait for leases and timers. More of those that call t.Parallel then
// run at a time than the machine may have cores, unless -parallel says otherwise.
func Overlap() {
	if err := flag.Set("test.parallel", strconv.Itoa(max(10, runtime.GOMAXPROCS(0)))); err != nil {
		panic(err)
	}
}

type hopelessError struct{ error }

func (e hopelessError) Unwrap() error { return e.error }

// Hopeless marks an error of a check after which For doesn't look again.
func Hopeless(err error) error { return hopelessError{err} }

// Unless returns nil if ok, and else an error that tells what a check has found.
func Unless(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// For calls check until it returns nil. When the time is over, the error tells what check found last. check's context
// ends with the wait.
func (p Poll) For(ctx context.Context, check func(context.Context) error) error {
	if p.Limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, p.Limit)
		defer cancel()
	}
	for {
		err := check(ctx)
		if err == nil || errors.As(err, &hopelessError{}) {
			return err
		}
		if !backoff.Sleep(ctx, p.Every) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// Until waits for ok, and fails the test when the time is over.
func (p Poll) Until(ctx context.Context, t testing.TB, what string, ok func() bool) {
	t.Helper()
	err := p.For(ctx, func(context.Context) error { return Unless(ok(), "%s", what) })
	if err != nil {
		t.Fatalf("waited in vain: %v", err)
	}
}

// Eventually is Until for a Poll with a limit. It also works in a cleanup, when the test's context has ended.
func (p Poll) Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	p.Until(context.WithoutCancel(t.Context()), t, what, ok)
}
