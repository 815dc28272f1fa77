//go:build !linux

package testkafka

import "syscall"

// ChildAttr returns attributes that leave a child in this process's group. Only Linux has a parent-death signal. On other systems, the
// children end when a terminal or a CI runner ends the group.
func ChildAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{} }
