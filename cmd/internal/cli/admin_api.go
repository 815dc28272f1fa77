package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/user"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

// These are the exit codes of every verb. docs/reference/cli.md lists them.
const (
	exitFailed   = 1
	exitUsage    = 2
	exitTimedOut = 3
)

const exitCodes = "Exit codes: 0 done, 1 failed or refused, 2 wrong usage, 3 not done within --timeout (run it again: it goes on)."

// usageError is the error for a wrong use of the command line, such as a missing flag. It makes the program exit with code 2.
type usageError struct{ err error }

func (e *usageError) Error() string { return e.err.Error() }
func (e *usageError) Unwrap() error { return e.err }

// exitCode returns the exit code for an error that ends the program.
func exitCode(err error) int {
	var reported *reportedError
	var usage *usageError
	var ce *control.Error
	var ran *runError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &reported):
		return reported.code
	case !errors.As(err, &ran), errors.As(err, &usage), errors.As(err, &ce) && ce.Kind == control.BadRequest:
		return exitUsage
	}
	return exitFailed
}

// adminFlags holds the command-line flags that say how to reach the admin API of a running instance: the configuration file, the admin
// address and the token file.
type adminFlags struct{ config, admin, tokenFile string }

func (t *adminFlags) register(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVarP(&t.config, "config", "c", "lockstep.yaml", "configuration file that names the admin address and token")
	f.StringVar(&t.admin, "admin", "", "admin address of any running Lockstep, http://host:port; default: the configuration's")
	f.StringVar(&t.tokenFile, "token-file", "", "file with the admin token; default: the configuration's")
	cmd.PersistentPreRun = hideMissingTokenFile
}

// client returns a client of the admin API. With --admin, no configuration file is needed.
func (t *adminFlags) client(cmd *cobra.Command) (*admin.Client, error) {
	c, err := t.connect(cmd)
	s := invocationOf(cmd.Context())
	if err == nil {
		c.SetTarget(cmp.Or(s.cluster, s.direction.To), s.mirror, &s.direction)
		c.SetTopic(s.topic)
	}
	return c, err
}

// withClient returns a cobra RunE function that creates a client of the admin API and passes the client to run.
func (t *adminFlags) withClient(run func(*cobra.Command, *admin.Client, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c, err := t.client(cmd)
		if err != nil {
			return err
		}
		return run(cmd, c, args)
	}
}

func (t *adminFlags) connect(cmd *cobra.Command) (*admin.Client, error) {
	if t.admin != "" {
		token := t.tokenFile
		if token == "" && cmd.Flags().Changed("config") {
			a, err := t.loadAdminConfig(cmd)
			if err != nil {
				return nil, err
			}
			token = a.TokenFile
		}
		c, err := admin.NewClient(network.Of(cmd.Context()), t.admin, token)
		if err != nil {
			return nil, &usageError{err}
		}
		return c, nil
	}
	a, err := t.loadAdminConfig(cmd)
	if err != nil {
		return nil, fmt.Errorf("%w\nor name a running Lockstep with --admin", err)
	}
	if a.Address == "" {
		return nil, &usageError{fmt.Errorf("%s has no admin.address: set one, or name another Lockstep with --admin", t.config)}
	}
	token := t.tokenFile
	if token == "" {
		token = a.TokenFile
	}
	return admin.NewClient(network.Of(cmd.Context()), a.Address, token)
}

// loadAdminConfig reads the admin section of the configuration file. A mistake in another section only causes a warning, because a failover
// must not have to wait until the file is repaired.
func (t *adminFlags) loadAdminConfig(cmd *cobra.Command) (config.Admin, error) {
	c, err := config.Load(t.config)
	if err == nil {
		return c.Admin, nil
	}
	a, ok := config.ReadAdmin(t.config)
	if !ok {
		return a, err
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "%s Lockstep would not start with this file, but its key admin leads to the running instance: %v\n",
		iconWarning, err)
	return a, nil
}

// selectionFlags holds the command-line flags that select the topics on which a command acts: --mirror, --topic, --regex and --all.
type selectionFlags struct{ control.Selection }

func (s *selectionFlags) register(cmd *cobra.Command, withAll bool) {
	f := cmd.Flags()
	f.StringVarP(&s.Mirror, "mirror", "m", "", "only partitions of this mirror")
	f.StringArrayVarP(&s.Topics, "topic", "t", nil, "a topic; repeat it for several")
	f.StringVar(&s.Regex, "regex", "", "topics whose whole name matches this RE2 expression")
	if withAll {
		f.BoolVar(&s.All, "all", false, "all topics (of the mirror, if one is named)")
	}
}

func userAtHost() string {
	name := "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if host, err := os.Hostname(); err == nil {
		name += "@" + host
	}
	return name
}

func jsonFlag(cmd *cobra.Command, asJSON *bool) {
	cmd.Flags().BoolVar(asJSON, "json", false, "print JSON")
}

func printJSON(w io.Writer, v any) error {
	e := json.NewEncoder(jsonWriter{verbatim(w)})
	e.SetIndent("", "  ")
	return e.Encode(v)
}

// num formats a number for output. A negative number means "unknown", and is formatted as "-".
func num[T int16 | int32 | int64](n T) string {
	if n < 0 {
		return "-"
	}
	return fmt.Sprint(n)
}
