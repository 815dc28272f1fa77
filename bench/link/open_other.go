//go:build !linux

package link

import (
	"context"
	"errors"
	"os/exec"
)

var errLinux = errors.New("the link needs Linux")

// Isolate fails on this system.
func Isolate(*exec.Cmd) error { return errLinux }

// Open fails on this system.
func Open(context.Context) (*Link, error) { return nil, errLinux }
