//go:build stories && !race

package plays

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Every other line of the file has two sites. They are short histories from the generator, because those are cheap, and they are
// kept as text, so that they stay the same when it changes.
func TestSimFixed(t *testing.T) {
	text, err := os.ReadFile("testdata/histories.txt")
	require.NoError(t, err)
	s := simulation(t)
	s.Run(t, s.MustParse(t, strings.Split(strings.TrimSpace(string(text)), "\n")...))
}
