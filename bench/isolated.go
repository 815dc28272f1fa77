package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"

	"github.com/lockstep-kafka/lockstep/bench/link"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// runIsolated starts the bench again in a network namespace of its own. No registry can be reached from there, so all is fetched first.
func runIsolated(ctx context.Context, args []string) error {
	release, err := alone(ctx) // each namespace has its own abstract sockets
	if err != nil {
		return err
	}
	defer release()
	self, err := os.Executable()
	if err != nil {
		return err
	}
	_, brokers := testkafka.Libs(ctx, testkafka.DefaultVersion)
	_, mm2 := peer.MM2Jars(ctx)
	cmd := exec.CommandContext(ctx, self, args...)
	if err := errors.Join(brokers, mm2, testkafka.Run(ctx, ".", "go", "list", "-deps", "./cmd/lockstep", "./bench/worker"), link.Isolate(cmd)); err != nil {
		return err
	}
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start in a network namespace, which needs root or unprivileged user namespaces: %w", err)
	}
	return cmd.Wait()
}
