package eventloop

import (
	"sync"

	"github.com/panjf2000/gnet/v2/pkg/netpoll"

	"github.com/lockstep-kafka/lockstep/internal/network"
)

// taskQueue is an event loop's queue of tasks, which replaces the operating system's poller on a simulated network. Simulated sockets post
// their events to the queue as tasks.
type taskQueue struct {
	net   network.Simulated
	woken chan struct{}

	mu    sync.Mutex
	tasks []func() error
}

func (q *taskQueue) Close() error { return nil }

func (q *taskQueue) Trigger(task func() error) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.tasks = append(q.tasks, task)
	if len(q.tasks) == 1 {
		q.woken <- struct{}{} // never blocks, because Polling empties the channel before it empties the queue
	}
	return nil
}

func (q *taskQueue) Polling(func(int, netpoll.IOEvent, netpoll.IOFlags) error) error {
	for {
		<-q.woken
		q.net.AwaitCPU()
		q.mu.Lock()
		tasks := q.tasks
		q.tasks = nil
		q.mu.Unlock()
		for _, task := range tasks {
			if err := task(); err != nil {
				return err
			}
		}
	}
}
