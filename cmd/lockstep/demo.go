package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/app"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/verbs/demo"
)

func demoCommand() *cobra.Command {
	var port int
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Mirror between two embedded clusters, and check the result",
		Long: `Start two embedded Kafka clusters, write to one of them, and mirror it into the other. The demo ends on Ctrl-C or after
DEMO_SECONDS seconds. It then compares the records that it has read through the proxy with the source's.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o := demo.Options{
				Out: cmd.OutOrStdout(), Terminal: isTerminal(cmd.OutOrStdout()), Port: port,
				Serve: func(ctx context.Context, c *config.Config, ready chan<- struct{}) error {
					return app.Run(ctx, c, app.Options{LogTo: os.Stderr, Ready: ready})
				},
			}
			if s := os.Getenv("DEMO_SECONDS"); s != "" {
				n, err := strconv.Atoi(s)
				if err != nil || n < 1 {
					return fmt.Errorf("DEMO_SECONDS=%q: write a number of seconds, 1 or more", s)
				}
				o.Duration = time.Duration(n) * time.Second
			}
			return demo.Run(cmd.Context(), o)
		},
	}
	cmd.Flags().IntVar(&port, "port", 19092, "port of the proxy's bootstrap address; the ports around it are used too")
	return cmd
}
