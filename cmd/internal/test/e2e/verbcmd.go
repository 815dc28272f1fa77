package e2e

import (
	"context"
	"os/exec"
)

// VerbCmd returns a lockstep command that is not started yet, for tests that interrupt the command or read its standard error.
func (l *Lockstep) VerbCmd(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, l.binary(), append(args, "--config", l.conf)...)
}
