package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// buildCommit builds Lockstep as it was at a commit, in an empty folder and with the flags that the lab uses.
func buildCommit(ctx context.Context, commit, dir string) (program string, err error) {
	program, archive := filepath.Join(dir, "lockstep"), filepath.Join(dir, "source.tar")
	for _, step := range [][]string{
		{"git", "archive", "-o", archive, "--end-of-options", commit},
		{"tar", "-xf", archive, "-C", dir},
		{"go", "build", "-C", dir, "-trimpath", "-buildvcs=false", "-o", program, "./cmd/lockstep"},
	} {
		cmd := exec.CommandContext(ctx, step[0], step[1:]...)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			return "", fmt.Errorf("build Lockstep at %q, which must be a commit or a tag of this clone: %s: %w\n%s",
				commit, step[0], err, out)
		}
	}
	return program, nil
}
