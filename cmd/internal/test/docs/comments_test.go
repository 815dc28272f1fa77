package docs_test

import (
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// namedFileRE matches the name of a Go file without a folder, in which * may stand for any part.
var namedFileRE = regexp.MustCompile(`(?:^|[\s(])([\w*]+\.go)\b`)

// Comments lead from file to file, so a rename must not leave one pointing at nothing.
func TestFilesThatCommentsNameExist(t *testing.T) {
	checked := 0
	for name, text := range sources(t) {
		if path.Ext(name) != ".go" {
			continue
		}
		for line := range strings.Lines(text) {
			_, comment, _ := strings.Cut(line, "//")
			for _, m := range namedFileRE.FindAllStringSubmatch(comment, -1) {
				checked++
				if len(glob(t, path.Join(path.Dir(name), m[1]))) == 0 {
					t.Errorf("%s names %s, which is not in its folder: correct the name, or add the folder", name, m[1])
				}
			}
		}
	}
	require.Positive(t, checked)
}
