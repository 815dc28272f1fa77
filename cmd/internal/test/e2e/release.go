package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// These are the commits of the releases. Later releases must open the ledgers that these releases wrote, run beside their instances, and
// keep everything that scripts could rely on.
const (
	Release01 = "c2c31d6"
	Release02 = "9fd705b"
	Release03 = "75dc3f8d"
	Release04 = "998b3c7c"
	Release05 = "959c0bd5"
	Release06 = "c15d51fd"
)

// Release is the version number and the commit of one Lockstep release, as listed in docs/changelog.md. Compatibility tests use it to build
// that release.
type Release struct{ Name, Commit string }

// Releases returns all releases, the oldest first.
func Releases() []Release {
	return []Release{{"0.1", Release01}, {"0.2", Release02}, {"0.3", Release03}, {"0.4", Release04}, {"0.5", Release05}, {"0.6", Release06}}
}

// BinaryAt builds cmd/lockstep as it was at a commit of the repository's history. A commit never changes, so the
// binary is kept in the cache, next to Kafka's jars.
func BinaryAt(t testing.TB, commit string) *Binary {
	t.Helper()
	testkafka.RequireCommit(t, commit)
	cache, err := testkafka.CacheDir()
	require.NoError(t, err)
	b := &Binary{dir: filepath.Join(cache, "lockstep-"+commit)}
	b.once.Do(func() {
		path := filepath.Join(b.dir, "lockstep")
		if _, err := os.Stat(path); err == nil {
			return
		}
		ctx, tree := t.Context(), t.TempDir()
		const export = `git -C "$(git rev-parse --show-toplevel)" archive "$1" | tar -x -C "$2"`
		require.NoError(t, testkafka.Run(ctx, ".", "sh", "-c", export, "sh", commit, tree))

		// The rename keeps a build that was interrupted out of the cache.
		require.NoError(t, os.MkdirAll(b.dir, 0o755))
		out, err := os.MkdirTemp(b.dir, "build") //nolint:usetesting // a rename needs the same file system
		require.NoError(t, err)
		defer func() { _ = os.RemoveAll(out) }()
		require.NoError(t, testkafka.Run(ctx, tree, "go", "build", "-buildvcs=false", "-o", out, "./cmd/lockstep"))
		require.NoError(t, os.Rename(filepath.Join(out, "lockstep"), path))
	})
	return b
}
