// Command lockstep is a Kafka proxy that mirrors a source cluster into the
// cluster behind it and shows clients the source's offsets and leader epochs.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/version"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// A second signal ends the process at once, even while it drains.
	context.AfterFunc(ctx, stop)
	code := execute(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// execute carries out a command line, and returns its exit code.
func execute(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	cmd := root()
	cmd.SetArgs(args)
	cmd.SetOut(stdout)
	cmd.SetErr(stderr)
	err := cmd.ExecuteContext(ctx)
	if _, said := errors.AsType[*saidError](err); err != nil && !said {
		fmt.Fprintln(stderr, fit("lockstep: "+err.Error(), terminalWidth(stderr)))
	}
	return exitCode(err)
}

// saidError carries the exit code of a command that has already printed its message.
type saidError struct{ code int }

func (e *saidError) Error() string { return fmt.Sprintf("exit code %d", e.code) }

func root() *cobra.Command {
	cmd := &cobra.Command{
		Use:           "lockstep",
		Short:         "Mirror a Kafka cluster and read it through a proxy with the source's own offsets and leader epochs",
		Version:       version.Full(),
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	cmd.SetVersionTemplate("{{.Version}}\n")
	cmd.AddCommand(
		initCommand(), serveCommand(), checkCommand(), demoCommand(), versionCommand(),
		listCommand(), describeCommand(), statusCommand(), aclsCommand(), setCommand(), instancesCommand(), forgetCommand(),
		startCommand(), stopCommand(), pauseCommand(), resumeCommand(), recoverCommand(), recopyCommand(), deleteCommand(),
		divergedCommand(), lateCommand(), groupsCommand(), verifyCommand(), referenceCommand(),
		switchCommand(), wavesCommand(), peerCommand(), drillCommand(), detachCommand(), ledgerCommand(),
	)
	groupByTask(cmd)
	clusterFlags(cmd)
	markRuns(cmd)
	return cmd
}

// runError wraps the error of a command that has started to run. Errors without it are usage errors.
type runError struct {
	err error
	cmd *cobra.Command
}

func (e *runError) Error() string { return forPerson(e.cmd, e.err.Error(), 0) }
func (e *runError) Unwrap() error { return e.err }

func markRuns(cmd *cobra.Command) {
	for _, c := range cmd.Commands() {
		markRuns(c)
		if run := c.RunE; run != nil {
			c.RunE = func(cmd *cobra.Command, args []string) error {
				defer sit(cmd)()
				if cmd.Flag("config") != nil {
					cmd.SetOut(hintWriter{cmd.OutOrStdout(), cmd})
					cmd.SetErr(hintWriter{cmd.ErrOrStderr(), cmd})
				}
				if err := run(cmd, args); err != nil {
					return &runError{err, cmd}
				}
				return nil
			}
		}
	}
}

// configFlag adds --config to a verb.
func configFlag(cmd *cobra.Command, path *string) {
	cmd.Flags().StringVarP(path, "config", "c", "lockstep.yaml", "configuration file")
}
