// Package rawio reads and writes non-blocking sockets without telling Go's scheduler about the system calls.
//
// An ordinary call wakes the runtime's monitor thread if the process was idle (entersyscall in runtime/proc.go). That
// thread then polls every 20 µs until the process is idle again. Lockstep is idle between any two messages, so the
// monitor would wake up about as often as the threads that do the work.
//
// A sleeping monitor preempts nobody until the next timer is due. A caller that is about to keep its processor busy
// must therefore make an ordinary call now and then. On systems other than Linux, all calls are ordinary ones.
package rawio
