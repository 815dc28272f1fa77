package testkafka

import "syscall"

// ChildAttr returns attributes with which the kernel kills a child when this process dies. The child also gets its own process group. So a
// Ctrl-C in the terminal reaches only the test, which then shuts its brokers down cleanly.
func ChildAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
