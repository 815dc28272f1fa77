package operator_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
)

// A command that is overlooked here is never run by either operator, so its advice goes unchecked.
func TestEverySuggestedCommandIsFound(t *testing.T) {
	trouble := operator.Trouble{
		Title:   "A group is ahead",
		Cause:   "somebody has run `kafka-consumer-groups`",
		Command: "lockstep groups sync --group 'two\nlines'",
		Remedy:  "Then run `lockstep status`.",
	}
	require.Equal(t, []string{trouble.Command, "lockstep status"}, operator.SuggestedCommands(trouble.Message()))

	trouble.Command = ""
	require.Equal(t, []string{"lockstep status"}, operator.SuggestedCommands(trouble.Message()))
}
