package eventloop

import (
	"container/heap"
	"time"
)

// timer is a callback that an event loop runs at a given time.
type timer struct {
	when time.Time
	f    func()
	i    int // index in the heap, or -1 if the timer is not queued
}

// timerQueue is a heap of an event loop's timers, with the earliest first. Each loop uses a single runtime timer, set for the earliest
// entry, so the entries cost nothing while they wait.
type timerQueue []*timer

func (q timerQueue) Len() int           { return len(q) }
func (q timerQueue) Less(i, j int) bool { return q[i].when.Before(q[j].when) }
func (q timerQueue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].i = i
	q[j].i = j
}

func (q *timerQueue) Push(x any) {
	t := x.(*timer)
	t.i = len(*q)
	*q = append(*q, t)
}

func (q *timerQueue) Pop() any {
	old := *q
	t := old[len(old)-1]
	old[len(old)-1] = nil
	*q = old[:len(old)-1]
	t.i = -1
	return t
}

// AfterFunc runs f on the loop after d, unless cancel is called first. AfterFunc and cancel must be called on the loop.
func (l *Loop) AfterFunc(d time.Duration, f func()) (cancel func()) {
	t := &timer{when: time.Now().Add(d), f: f}
	heap.Push(&l.timers, t)
	if t.i == 0 {
		l.wake.Reset(d)
	}
	return func() {
		if t.i >= 0 {
			heap.Remove(&l.timers, t.i)
		}
	}
}

// runTimers runs the timers that are due, and sets the runtime timer for the next one.
func (l *Loop) runTimers() {
	now := time.Now()
	for len(l.timers) > 0 && !l.timers[0].when.After(now) {
		t := heap.Pop(&l.timers).(*timer)
		t.f()
	}
	if len(l.timers) > 0 {
		l.wake.Reset(max(0, l.timers[0].when.Sub(now)))
	}
}
