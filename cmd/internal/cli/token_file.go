package cli

import (
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// hideMissingTokenFile keeps suggested commands from repeating a --token-file that doesn't exist, which may be the token
// itself. The verb's own variable keeps the value.
func hideMissingTokenFile(cmd *cobra.Command, _ []string) {
	flag := cmd.Flag("token-file")
	if flag == nil || !flag.Changed { // A verb below this one may lack the flag.
		return
	}
	_, err := os.Lstat(flag.Value.String())
	if err != nil {
		flag.Value = someFile{flag.Value}
	}
}

type someFile struct{ pflag.Value }

func (someFile) String() string { return "FILE" }
