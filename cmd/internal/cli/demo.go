package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app"
	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/demo"
	"github.com/lockstep-kafka/lockstep/internal/config"
)

func demoCommand() *cobra.Command {
	var port int
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Watch a switch, the way back and a failover on embedded clusters",
		Long: `Start two embedded Kafka clusters, an instance next to each, a producer and a consumer, and tell a story in a minute:
the standby catches up, the running clients move to it and back, the primary dies, and they fail over. For that last act
the topic gets zero_loss, and the standby lags. The clients count the records that were lost or doubled. The status page shows the same.

Lockstep then serves until Ctrl-C. With DEMO_SECONDS set, the story is spread over that time, and the demo ends with it.
The exit code is 1 if a record has changed or moved, or was lost, or if one was doubled while the primary lived.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			width, height := terminalSize(cmd.OutOrStdout())
			o := demo.Options{
				Out: cmd.OutOrStdout(), Port: port, ClientOptions: app.EmbedProxy, Colour: os.Getenv("NO_COLOR") == "",
				Screen: width >= demo.Width && height >= demo.Height && os.Getenv("TERM") != "dumb",
				Serve: func(ctx context.Context, c *config.Config, file string, log io.Writer, ready chan<- struct{}) error {
					return app.Run(ctx, c, app.Options{LogTo: log, Ready: ready, Reload: &app.Reload{Path: file}})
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
	cmd.Flags().IntVar(&port, "port", 19092, "port for clients; the one below it and the 13 above it are used too")
	return cmd
}
