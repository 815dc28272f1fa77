package docs_test

import (
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// subjectPages returns the READMEs of the subjects' folders.
func subjectPages(t *testing.T) []string {
	t.Helper()
	names, err := fs.Glob(os.DirFS(root), "internal/*/README.md")
	require.NoError(t, err)
	require.NotEmpty(t, names)
	return names
}

// A subject's README leads to all code that has the subject's name in its path, and to no code that is gone.
func TestSubjectsListTheirCode(t *testing.T) {
	product := slices.DeleteFunc(slices.Collect(maps.Keys(sources(t))), func(name string) bool { return !isProduct(name) })
	for _, readme := range subjectPages(t) {
		listed := map[string]bool{}
		for place := range rows(t, readme, "The code") {
			pattern := place
			if path.Ext(place) != ".go" {
				pattern = place + "/*.go"
			}
			found := matching(product, pattern)
			assert.NotEmpty(t, found, "%s names %s, where there is no code", readme, place)
			for _, name := range found {
				listed[name] = true
			}
		}
		subject := path.Base(path.Dir(readme))
		for _, name := range product {
			if belongsTo(subject, name) {
				assert.True(t, listed[name], "the table of %s lacks %s", readme, name)
			}
		}
	}
}

// isProduct reports whether a file is Go code of the binary or of the public packages.
func isProduct(name string) bool {
	if path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") {
		return false
	}
	if strings.Contains(name, "internal/test/") || strings.HasSuffix(path.Dir(name), "test") {
		return false
	}
	top, _, _ := strings.Cut(name, "/")
	return slices.Contains([]string{"cmd", "epoch", "internal", "mirror", "protocol", "proxy"}, top)
}

// belongsTo reports whether a file lies below a folder with the subject's name, or begins with that name.
func belongsTo(subject, name string) bool {
	if strings.Contains(name, "internal/"+subject+"/") {
		return true
	}
	if subject == "switchover" {
		subject = "switch" // Go doesn't allow that name for a package
	}
	return strings.HasPrefix(path.Base(name), subject+"_")
}
