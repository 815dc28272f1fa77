package cli

import (
	"fmt"
	"os"
	"os/signal"
	"runtime/debug"
	"runtime/pprof"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app"
	"github.com/lockstep-kafka/lockstep/cmd/internal/app/sockets"
	"github.com/lockstep-kafka/lockstep/internal/config"
)

func serveCommand() *cobra.Command {
	var path, profile string
	o := app.Options{LogTo: os.Stderr}
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run the proxy and the mirrors, until SIGTERM",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := config.Load(path)
			if err != nil {
				return err
			}
			if profile != "" {
				stop, err := startProfile(profile)
				if err != nil {
					return err
				}
				defer stop()
			}
			if os.Getenv("GOGC") == "" {
				o.SetGCPercent = func(percent int) { debug.SetGCPercent(percent) }
			}
			hup := make(chan os.Signal, 1)
			signal.Notify(hup, syscall.SIGHUP)
			defer signal.Stop(hup)
			o.Reload = &app.Reload{Path: path, Now: hup}
			o.Sockets.Systemd = sockets.FromEnvironment()
			return app.Run(cmd.Context(), c, o)
		},
	}
	configFlag(cmd, &path)
	cmd.Flags().StringVar(&profile, "cpuprofile", "", "write a CPU profile to this file")
	cmd.Flags().StringVar(&o.Sockets.Handover, "handover", "",
		"path of a Unix socket: take the ports over from the process that runs with the same path, and pass them on to the next")
	cmd.Flags().BoolVar(&o.StayAfterHandover, "stay-after-handover", false,
		"after passing the ports on, wait for SIGTERM instead of exiting; for supervisors that restart a process that exits")
	return cmd
}

func startProfile(path string) (stop func(), err error) {
	f, err := os.Create(path)
	if err != nil {
		return nil, fmt.Errorf("--cpuprofile: %w", err)
	}
	if err := pprof.StartCPUProfile(f); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("--cpuprofile: %w", err)
	}
	return func() {
		pprof.StopCPUProfile()
		_ = f.Close()
	}, nil
}
