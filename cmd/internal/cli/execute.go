package cli

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/version"
)

// Execute carries out a command line, and returns its exit code.
func Execute(ctx context.Context, args []string, stdout, stderr io.Writer) int {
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
		Short:         "Mirror a Kafka cluster, and move its running clients to the copy at the same offsets",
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
		switchCommand(), liftCommand(), wavesCommand(), peerCommand(), drillCommand(), detachCommand(), ledgerCommand(),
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

func (e *runError) Error() string {
	return forPerson(e.cmd, e.err.Error(), 0, problem.CommandsOf(e.err)...)
}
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
