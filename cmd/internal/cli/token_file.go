package cli

import (
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// hideMissingTokenFile checks whether the path given with --token-file exists. If not, the user may have passed the secret token itself, so
// suggested command lines show "FILE" in its place. The running command still uses the original value.
func hideMissingTokenFile(cmd *cobra.Command, _ []string) {
	flag := cmd.Flag("token-file")
	if flag == nil || !flag.Changed { // A subcommand inherits this hook, but may have no --token-file flag.
		return
	}
	_, err := os.Lstat(flag.Value.String())
	if err != nil {
		flag.Value = filePlaceholder{flag.Value}
	}
}

// filePlaceholder wraps the value of a command-line flag so that it prints as "FILE". It keeps a value that may be a secret out of the
// command lines that Lockstep suggests.
type filePlaceholder struct{ pflag.Value }

func (filePlaceholder) String() string { return "FILE" }
