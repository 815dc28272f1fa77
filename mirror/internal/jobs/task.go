package jobs

import (
	"context"
	"sync"
)

// Runner runs background tasks when they are woken. A task has a goroutine only while it has work. The zero value is ready for use.
type Runner struct {
	mu         sync.Mutex      // guards the fields below, and the fields of the tasks
	ctx        context.Context // the context of Run; nil until Run is called
	wokenEarly []*Task         // tasks that were woken before Run was called
	busy       int             // how many tasks have a goroutine
	running    sync.WaitGroup
}

// Task is a background function that a [Runner] calls after each wake-up. Two calls of the same task never run at the same time.
type Task struct {
	// Woken holds a value while a wake-up is pending. Work that pauses may receive from Woken to end its pause early.
	Woken WakeChan

	runner *Runner
	work   func(context.Context)
	onBusy func(bool)
	due    bool // the task is running, or will start when Run is called
	ended  bool
	cancel context.CancelFunc // cancel and done are set while the task is running
	done   chan struct{}
}

// Add returns a new task, which doesn't run until it is woken. work must return when nothing is left to do. onBusy is called with true when
// the task gets work, and with false when the task has finished all work. onBusy must neither block nor call the Runner.
func (c *Runner) Add(work func(context.Context), onBusy func(bool)) *Task {
	return &Task{Woken: make(WakeChan, 1), runner: c, work: work, onBusy: onBusy}
}

// Run runs the tasks until ctx ends. It returns when the goroutines of all tasks have returned.
func (c *Runner) Run(ctx context.Context) {
	c.mu.Lock()
	c.ctx = ctx
	for _, t := range c.wokenEarly {
		t.start()
	}
	c.wokenEarly = nil
	c.mu.Unlock()
	<-ctx.Done()
	c.mu.Lock()
	c.wokenEarly = nil // Any goroutine that takes the lock after this point finds that ctx has ended, and starts no task.
	c.mu.Unlock()
	c.running.Wait()
}

// Busy returns how many tasks have a goroutine now.
func (c *Runner) Busy() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.busy
}

// Wake makes sure that the task's work runs again after this call. Wake doesn't block, so the caller may hold any lock.
func (t *Task) Wake() {
	c := t.runner
	c.mu.Lock()
	defer c.mu.Unlock()
	t.Woken.Wake()
	if t.due || t.ended {
		return
	}
	t.due = true
	t.onBusy(true)
	if c.ctx == nil {
		c.wokenEarly = append(c.wokenEarly, t)
		return
	}
	t.start()
}

// start starts the task's goroutine. The caller must hold the Runner's lock.
func (t *Task) start() {
	c := t.runner
	if t.ended || c.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(c.ctx)
	t.cancel = cancel
	t.done = make(chan struct{})
	c.busy++
	c.running.Go(func() {
		for t.takeWakeUp(ctx) {
			t.work(ctx)
		}
	})
}

// takeWakeUp consumes a pending wake-up, and reports whether the work must run again. If not, it marks the task as stopped under the same
// lock, so that the next wake-up starts a new goroutine.
func (t *Task) takeWakeUp(ctx context.Context) bool {
	t.runner.mu.Lock()
	defer t.runner.mu.Unlock()
	select {
	case <-t.Woken:
		if ctx.Err() == nil {
			return true
		}
	default:
	}
	t.cancel()
	close(t.done)
	t.runner.busy--
	t.due = false
	t.cancel = nil
	t.done = nil
	t.onBusy(false)
	return false
}

// End cancels the task's work, and waits until the work has returned. Later wake-ups are ignored.
func (t *Task) End() {
	t.runner.mu.Lock()
	cancel, done := t.cancel, t.done
	t.ended = true
	t.runner.mu.Unlock()
	if done != nil {
		cancel()
		<-done
	}
}
