package e2e

import (
	"context"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

// wait calls check until it returns nil. The test fails if waitLimit passes or the instance's process ends first.
func (l *Lockstep) wait(ctx context.Context, check func(context.Context) error) {
	l.t.Helper()
	l.must(await.Poll{Every: 100 * time.Millisecond, Limit: waitLimit}.For(ctx, l.whileAlive(check)))
}

// whileAlive wraps check, so that polling gives up at the first error after the instance's process has ended.
func (l *Lockstep) whileAlive(check func(context.Context) error) func(context.Context) error {
	p := l.proc
	return func(ctx context.Context) error {
		err := check(ctx)
		if err != nil && !p.Alive() {
			return await.Permanent(errors.Join(err, errors.New("lockstep has ended"), p.Err()))
		}
		return err
	}
}

// must fails the test if err is not nil, and prints the last lines of the instance's log.
func (l *Lockstep) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatalf("%v\n%s", err, l.LogTail(60))
	}
}
