// Package rawio reads and writes non-blocking sockets without notifying Go's scheduler of the system calls.
//
// An ordinary system call wakes the runtime's monitor thread if the process was idle (entersyscall in runtime/proc.go). The monitor thread
// then polls every 20 µs until the process is idle again. Lockstep is idle between any two messages, so the monitor would wake up about as
// often as the threads that do the work.
//
// While the monitor sleeps, it preempts no goroutine until the next timer is due. So a caller that is about to keep its processor busy must
// make an ordinary system call now and then. On systems other than Linux, this package makes only ordinary system calls.
package rawio
