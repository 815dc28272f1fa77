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
	cmd := rootCommand()
	cmd.SetArgs(args)
	cmd.SetOut(stdout)
	cmd.SetErr(stderr)
	err := cmd.ExecuteContext(ctx)
	if _, reported := errors.AsType[*reportedError](err); err != nil && !reported {
		fmt.Fprintln(stderr, wrapLines("lockstep: "+err.Error(), terminalWidth(stderr)))
	}
	return exitCode(err)
}

// reportedError is the error that a command returns after it has printed its own failure message. It carries only the exit code, and
// nothing more is printed for it.
type reportedError struct{ code int }

func (e *reportedError) Error() string { return fmt.Sprintf("exit code %d", e.code) }

func rootCommand() *cobra.Command {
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
		failbackCommand(), failoverCommand(), pauseCommand(), resumeCommand(), recoverCommand(), recopyCommand(), deleteCommand(),
		divergedCommand(), lateCommand(), groupsCommand(), verifyCommand(), referenceCommand(),
		switchCommand(), liftCommand(), wavesCommand(), peerCommand(), drillCommand(), detachCommand(), ledgerCommand(),
	)
	setUpHelp(cmd)
	addClusterFlag(cmd)
	wrapRunFuncs(cmd)
	return cmd
}

// runError wraps an error that a command returned while it was running. The wrapper distinguishes such an error from an error in parsing
// the command line, which counts as wrong usage.
type runError struct {
	err error
	cmd *cobra.Command
}

func (e *runError) Error() string {
	return formatMessage(e.cmd, e.err.Error(), 0, problem.CommandsOf(e.err)...)
}
func (e *runError) Unwrap() error { return e.err }

// wrapRunFuncs wraps the RunE function of each command below cmd. The wrapper stores the run's state (an [invocation]) in the context, and
// makes the output readable for people. It also wraps a returned error in a [runError].
func wrapRunFuncs(cmd *cobra.Command) {
	for _, c := range cmd.Commands() {
		wrapRunFuncs(c)
		if run := c.RunE; run != nil {
			c.RunE = func(cmd *cobra.Command, args []string) error {
				defer beginInvocation(cmd)()
				if cmd.Flag("config") != nil {
					cmd.SetOut(messageWriter{cmd.OutOrStdout(), cmd})
					cmd.SetErr(messageWriter{cmd.ErrOrStderr(), cmd})
				}
				if err := run(cmd, args); err != nil {
					return &runError{err, cmd}
				}
				return nil
			}
		}
	}
}

// configFlag adds --config to a command.
func configFlag(cmd *cobra.Command, path *string) {
	cmd.Flags().StringVarP(path, "config", "c", "lockstep.yaml", "configuration file")
}
