package jobs

import (
	"context"
	"sync"
)

// Crew runs tasks, each of which has a goroutine only while it has work. The zero value is ready for use.
type Crew struct {
	mu      sync.Mutex      // guards all that follows, and the tasks
	ctx     context.Context // of Run; nil before
	early   []*Task         // those that were woken before Run
	busy    int             // how many tasks have a goroutine
	running sync.WaitGroup
}

// Task is work that is done after each wake-up, and never twice at a time.
type Task struct {
	// Woken has a value after a wake-up. Work that pauses may wait for it.
	Woken Wake

	crew   *Crew
	work   func(context.Context)
	busy   func(bool)
	due    bool // it runs, or will when the crew does
	ended  bool
	cancel context.CancelFunc // these two are set while it runs
	done   chan struct{}
}

// Add returns a task that has not been woken. work returns when nothing is left to do. busy hears when the task gets work
// and when it has done all, and must neither block nor call the crew.
func (c *Crew) Add(work func(context.Context), busy func(bool)) *Task {
	return &Task{Woken: make(Wake, 1), crew: c, work: work, busy: busy}
}

// Run runs the tasks until ctx ends, and returns when all goroutines have.
func (c *Crew) Run(ctx context.Context) {
	c.mu.Lock()
	c.ctx = ctx
	for _, t := range c.early {
		t.start()
	}
	c.early = nil
	c.mu.Unlock()
	<-ctx.Done()
	c.mu.Lock()
	c.early = nil // whoever has the lock after this sees that ctx has ended, and starts nothing
	c.mu.Unlock()
	c.running.Wait()
}

// Busy returns how many tasks have a goroutine now.
func (c *Crew) Busy() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.busy
}

// Wake has the work begin after this call. It doesn't block, and may be called with any lock held.
func (t *Task) Wake() {
	c := t.crew
	c.mu.Lock()
	defer c.mu.Unlock()
	t.Woken.Wake()
	if t.due || t.ended {
		return
	}
	t.due = true
	t.busy(true)
	if c.ctx == nil {
		c.early = append(c.early, t)
		return
	}
	t.start()
}

// start is called with the crew's lock.
func (t *Task) start() {
	c := t.crew
	if t.ended || c.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(c.ctx)
	t.cancel = cancel
	t.done = make(chan struct{})
	c.busy++
	c.running.Go(func() {
		for t.again(ctx) {
			t.work(ctx)
		}
	})
}

// again takes a wake-up. Without one it ends the run, under the same lock, so that the next one starts another.
func (t *Task) again(ctx context.Context) bool {
	t.crew.mu.Lock()
	defer t.crew.mu.Unlock()
	select {
	case <-t.Woken:
		if ctx.Err() == nil {
			return true
		}
	default:
	}
	t.cancel()
	close(t.done)
	t.crew.busy--
	t.due = false
	t.cancel = nil
	t.done = nil
	t.busy(false)
	return false
}

// End cancels the work and waits for it. No wake-up counts afterwards.
func (t *Task) End() {
	t.crew.mu.Lock()
	cancel, done := t.cancel, t.done
	t.ended = true
	t.crew.mu.Unlock()
	if done != nil {
		cancel()
		<-done
	}
}
