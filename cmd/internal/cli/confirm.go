package cli

import (
	"bufio"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// isInteractive reports whether a person can reply to a prompt. That requires both standard input and standard output to be terminals,
// which is not the case in a script or with redirected output.
func isInteractive(cmd *cobra.Command) bool {
	return isTerminal(cmd.InOrStdin()) && isTerminal(cmd.OutOrStdout())
}

// confirm prints a prompt, and returns nil if the user types yes.
func confirm(cmd *cobra.Command, prompt string) error {
	fmt.Fprint(cmd.OutOrStdout(), prompt+" Type yes to go on: ")
	reply := make(chan string, 1)
	go func() { // If the user presses Ctrl-C instead of replying, this goroutine runs until the process exits.
		line, _ := bufio.NewReader(cmd.InOrStdin()).ReadString('\n')
		reply <- line
	}()
	select {
	case line := <-reply:
		if strings.EqualFold(strings.TrimSpace(line), "yes") {
			return nil
		}
	case <-cmd.Context().Done():
	}
	return errors.New("nothing was changed")
}
