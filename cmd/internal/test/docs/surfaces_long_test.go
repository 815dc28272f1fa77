//go:build long

//test:part rest

package docs_test

import (
	"flag"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
)

var update = flag.String("update", "", "write the list of surfaces from the binary of the release with this commit")

// The lists that TestSurfaces reads promise only what the releases' own binaries show.
func TestSurfacesOfTheReleases(t *testing.T) {
	var want []string
	for _, r := range e2e.Releases() {
		release := r.Commit
		bin := e2e.BinaryAt(t, release).Path(t)
		if *update == release {
			added := slices.DeleteFunc(slices.Sorted(maps.Keys(collect(t, bin, release, want))), func(line string) bool {
				return slices.Contains(want, line)
			})
			require.NoError(t, os.WriteFile(listOf(release), []byte(strings.Join(added, "\n")+"\n"), 0o644))
		}
		want = append(want, promised(t, release)...)
		require.Empty(t, missing(want, collect(t, bin, release, want)), "the lists name what %s lacks", release)
	}
}
