package docs_test

import (
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// namedFileRE matches the name of a Go file without a folder, in which * may stand for any part.
var namedFileRE = regexp.MustCompile(`(?:^|[\s(])([\w*]+\.go)\b`)

// Comments lead from file to file, so a rename must not leave one pointing at nothing.
func TestFilesThatCommentsNameExist(t *testing.T) {
	files := sources(t)
	names := slices.Collect(maps.Keys(files))
	checked := 0
	for name, text := range files {
		if path.Ext(name) != ".go" {
			continue
		}
		for line := range strings.Lines(text) {
			_, comment, _ := strings.Cut(line, "//")
			for _, m := range namedFileRE.FindAllStringSubmatch(comment, -1) {
				checked++
				if len(matching(names, path.Join(path.Dir(name), m[1]))) == 0 {
					t.Errorf("%s names %s, which is not in its folder: correct the name, or add the folder", name, m[1])
				}
			}
		}
	}
	require.Positive(t, checked)
}

// matching returns the names that fit a pattern of [path.Match].
func matching(names []string, pattern string) []string {
	var found []string
	for _, name := range names {
		fits, _ := path.Match(pattern, name) // a malformed pattern fits nothing
		if fits {
			found = append(found, name)
		}
	}
	return found
}
