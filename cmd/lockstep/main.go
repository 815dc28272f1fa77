// Command lockstep is a Kafka proxy that mirrors a source cluster into the
// cluster behind it and shows clients the source's offsets and leader epochs.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// After the first signal, restore the default signal handling. A second signal then ends the process at once, even while the proxy is
	// draining its clients.
	context.AfterFunc(ctx, stop)
	code := cli.Execute(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}
