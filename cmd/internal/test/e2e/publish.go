package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Publish writes a test's result into a page, between two HTML comments that mark the place. page is a path from the repository's root.
// Publish changes the page only if UPDATE_GOLDEN is set and the test has passed.
func Publish(t *testing.T, page, story, result string) {
	t.Log("\n" + result)
	root, err := testkafka.Repository()
	require.NoError(t, err)
	path := filepath.Join(root, page)
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	begin, end := "<!-- the test of "+story+" writes from here -->\n", "<!-- to here -->"
	before, rest, found := strings.Cut(string(text), begin)
	_, after, ends := strings.Cut(rest, end)
	require.True(t, found && ends, "%s lacks %s", page, begin)
	if os.Getenv("UPDATE_GOLDEN") != "" && !t.Failed() {
		require.NoError(t, os.WriteFile(path, []byte(before+begin+"\n"+result+"\n"+end+after), 0o644))
	}
}
