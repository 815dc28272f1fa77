package docs_test

import (
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/version"
)

// addressRE matches a page with its anchor, or with the heading that a message quotes before or after it.
var addressRE = regexp.MustCompile(`(?:"([A-Z][\w ]+)\\?" in )?(docs/[\w/-]+\.md)(?:#([\w-]+)|, \\?"([A-Z][\w ]+))?`)

// Each page and section that code or another file names is there.
func TestAddressesAreCurrent(t *testing.T) {
	all := pages(t)
	for name, text := range sources(t) {
		if path.Ext(name) == ".svg" || path.Dir(name) == "cmd/internal/test/docs" || !strings.Contains(text, "docs/") {
			continue
		}
		for _, m := range addressRE.FindAllStringSubmatch(text, -1) {
			target, ok := all[m[2]]
			section := strings.ReplaceAll(strings.ToLower(m[1]+m[3]+m[4]), " ", "-")
			if !ok || (section != "" && !anchors(target)[section]) {
				t.Errorf("%s names %s, which is not there", name, m[0])
			}
		}
	}
}

// forOperators reports whether a page is for those who run Lockstep, and not for those who change it.
func forOperators(name string) bool {
	if name == "README.md" {
		return true
	}
	// Of the manual, only the internals and the design are for developers.
	return strings.HasPrefix(name, "docs/") && !strings.HasPrefix(name, "docs/internals/") && path.Base(name) != "design.md"
}

// Operators' pages name no tests, and commits only in the table of releases.
func TestOperatorsPagesNameNoTests(t *testing.T) {
	forbidden := `\bTest[A-Z]\w+|commit [0-9a-f]{7}`
	for _, r := range e2e.Releases() {
		forbidden += "|" + r.Commit
	}
	for name, text := range pages(t) {
		if forOperators(name) {
			require.Empty(t, regexp.MustCompile(forbidden).FindString(releaseRE.ReplaceAllString(text, "")), name)
		}
	}
}

// releaseRE matches the name and the commit in a row of the table of releases.
var releaseRE = regexp.MustCompile(`(?m)^\| (\d+\.\d+) \| ([0-9a-f]{7,}) \|`)

// The manual, the tests, the Makefile and `lockstep version` mean the same releases.
func TestReleasesAgree(t *testing.T) {
	var table []e2e.Release
	var commits []string
	for _, m := range releaseRE.FindAllStringSubmatch(page(t, "docs/changelog.md"), -1) {
		table = append(table, e2e.Release{Name: m[1], Commit: m[2]})
		commits = append(commits, m[2])
	}
	require.Equal(t, e2e.Releases(), table)
	require.Contains(t, page(t, "Makefile"), "\nRELEASES := "+strings.Join(commits, " ")+"\n")
	require.Equal(t, version.String()+", follows release "+table[len(table)-1].Name, version.Full())
}
