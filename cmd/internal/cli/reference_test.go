package cli

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReferenceIsCurrent(t *testing.T) {
	have, err := os.ReadFile("../../../docs/reference/cli.md")
	require.NoError(t, err, "run: make docs")
	require.Equal(t, briefReference(rootCommand()), string(have), "docs/reference/cli.md differs from the code: run make docs")
}
