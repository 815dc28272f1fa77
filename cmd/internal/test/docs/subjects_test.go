package docs_test

import (
	"maps"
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
	names := glob(t, "internal/*/README.md")
	require.NotEmpty(t, names)
	return names
}

// A subject's README leads to all code that has the subject's name in its path, and to no code that is gone.
func TestSubjectsListTheirCode(t *testing.T) {
	product := productOf(slices.Collect(maps.Keys(sources(t))))
	for _, readme := range subjectPages(t) {
		listed := map[string]bool{}
		for place := range rows(t, readme, "The code") {
			pattern := place
			if path.Ext(place) != ".go" {
				pattern = place + "/*.go"
			}
			found := productOf(glob(t, pattern))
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

// productOf leaves out the tests, their helper packages such as proxytest, and the benchmarks.
func productOf(names []string) []string {
	return slices.DeleteFunc(names, func(name string) bool {
		return !outsideTests(name) || strings.HasSuffix(path.Dir(name), "test") || strings.HasPrefix(name, "bench/")
	})
}

// belongsTo reports whether a file lies below a folder with the subject's name, or begins with that name.
func belongsTo(subject, name string) bool {
	if strings.Contains(name, "internal/"+subject+"/") {
		return true
	}
	if subject == "switchover" {
		subject = "switch" // Go doesn't allow that name for a package
	}
	file := path.Base(name)
	return file == subject+".go" || strings.HasPrefix(file, subject+"_")
}
