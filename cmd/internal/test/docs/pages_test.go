package docs_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// root is the repository's root, seen from this package.
const root = "../../../.."

// pages returns the Markdown pages by their path from the root.
func pages(t *testing.T) map[string]string {
	t.Helper()
	names := []string{
		"README.md",
		"CONTRIBUTING.md",
		"bench/results/tables/details.md",
		"cmd/internal/test/e2e/CASES.md",
		"cmd/internal/test/libraries/clients-moving.md",
		"cmd/internal/test/libraries/holds.md",
	}
	names = append(names, subjectPages(t)...)
	require.NoError(t, fs.WalkDir(os.DirFS(root), "docs", func(name string, _ fs.DirEntry, err error) error {
		if filepath.Ext(name) == ".md" {
			names = append(names, name)
		}
		return err
	}))
	out := map[string]string{}
	for _, name := range names {
		out[name] = page(t, name)
	}
	return out
}

// glob returns the files that fit a pattern, by their path from the root.
func glob(t *testing.T, pattern string) []string {
	t.Helper()
	found, err := fs.Glob(os.DirFS(root), pattern)
	require.NoError(t, err)
	return found
}

// place returns the path of the page with that file name.
func place(t *testing.T, file string) string {
	t.Helper()
	found := glob(t, "docs/*/"+file)
	require.Less(t, len(found), 2, "two pages are called %s", file)
	return append(found, "docs/"+file)[0]
}

func page(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, name))
	require.NoError(t, err)
	return string(b)
}

// block is a fenced code block.
type block struct{ lang, text string }

// split takes a page apart: prose, without its code blocks, and the blocks.
func split(t *testing.T, name, text string) (prose string, blocks []block) {
	t.Helper()
	var b strings.Builder
	var cur *block
	for line := range strings.Lines(text) {
		lang, fence := strings.CutPrefix(strings.TrimRight(line, "\n"), "```")
		switch {
		case fence && cur == nil:
			cur = &block{lang: lang}
		case fence:
			require.Empty(t, lang, "%s: a code block ends with more than its fence", name)
			blocks = append(blocks, *cur)
			cur = nil
		case cur != nil:
			cur.text += line
		default:
			b.WriteString(line)
		}
	}
	require.Nil(t, cur, "%s: a code block has no end", name)
	return b.String(), blocks
}

var (
	linkRE    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	headingRE = regexp.MustCompile(`(?m)^#+ +(.+?) *$`)
	slugRE    = regexp.MustCompile(`[^\p{L}\p{N}\- _]`)
)

// anchors are the headings of a page as GitHub links to them.
func anchors(prose string) map[string]bool {
	out := map[string]bool{}
	for _, m := range headingRE.FindAllStringSubmatch(prose, -1) {
		out[strings.ReplaceAll(slugRE.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")] = true
	}
	return out
}

func TestLinksResolve(t *testing.T) {
	all := pages(t)
	prose := map[string]string{}
	for name, text := range all {
		prose[name], _ = split(t, name, text)
	}
	for name, text := range prose {
		for _, m := range linkRE.FindAllStringSubmatch(text, -1) {
			target, anchor, _ := strings.Cut(m[1], "#")
			if strings.Contains(target, "://") {
				if name != "README.md" { // its comparison names its sources
					t.Errorf("%s: %s leaves the repository", name, m[1])
				}
				continue
			}
			to := name
			if target != "" {
				to = filepath.Join(filepath.Dir(name), target)
				if _, err := os.Stat(filepath.Join(root, to)); err != nil {
					t.Errorf("%s: link to %s: %v", name, m[1], err)
					continue
				}
			}
			if anchor != "" && !anchors(prose[to])[anchor] {
				t.Errorf("%s: link to %s: no such heading in %s", name, m[1], to)
			}
		}
	}
}

// What only means something on the machine where it was written has no place
// in a page.
func TestNothingOfOneMachine(t *testing.T) {
	for name, text := range pages(t) {
		for _, bad := range []string{"/work/", "/tmp/", "/root/", "/home/"} {
			require.NotContains(t, text, bad, name)
		}
	}
}

// The manual shows the example configuration as it is.
func TestManualShowsTheExample(t *testing.T) {
	_, blocks := split(t, "docs/how-to/mirroring.md", page(t, "docs/how-to/mirroring.md"))
	var shown []string
	for _, b := range blocks {
		if b.lang == "yaml" {
			shown = append(shown, b.text)
		}
	}
	require.Equal(t, []string{page(t, "deploy/lockstep.yaml")}, shown)
}

// Each YAML block of the manual is a configuration, though it may leave the listeners out.
func TestExamplesLoad(t *testing.T) {
	n := 0
	for name, text := range pages(t) {
		_, blocks := split(t, name, text)
		for _, b := range blocks {
			if b.lang != "yaml" {
				continue
			}
			if name == "docs/how-to/logins.md" && strings.HasPrefix(b.text, "users:") {
				continue // TestLoginsRunbook serves that page's users files
			}
			n++
			if !strings.Contains(b.text, "listeners:") {
				b.text += "listeners: [{address: 127.0.0.1:19092, broker_ports: 19100-19149}]\n"
			}
			_, err := config.Parse([]byte(b.text))
			require.NoError(t, err, "%s:\n%s", name, b.text)
		}
	}
	require.Positive(t, n)
}

var fileRE = regexp.MustCompile("`([^`\\s]+)`")

// designPages returns the pages that lead a maintainer through the code.
func designPages(t *testing.T) []string {
	t.Helper()
	return append(subjectPages(t), "docs/design.md", "docs/internals/formats.md", "docs/internals/kip-1279.md")
}

// Where the design says in which file something is, it is there; files that
// pages name by path exist.
func TestPlaces(t *testing.T) {
	found := 0
	for _, design := range designPages(t) {
		for _, m := range regexp.MustCompile("`([\\w.]+)`\\s+\\(`((?:[\\w-]+/)+\\w+\\.go)`").FindAllStringSubmatch(page(t, design), -1) {
			found++
			name := m[1][strings.LastIndexByte(m[1], '.')+1:]
			if !regexp.MustCompile(`\b` + name + `\b`).MatchString(page(t, m[2])) {
				t.Errorf("%s: %s is not in %s", design, m[1], m[2])
			}
		}
	}
	require.Positive(t, found)
	for name, text := range pages(t) {
		for _, m := range regexp.MustCompile("`((?:[\\w-]+/)+[\\w.-]+\\.[a-z]+)`").FindAllStringSubmatch(text, -1) {
			if strings.HasPrefix(m[1], "testdata/") {
				continue // of the package that the text is about
			}
			if _, err := os.Stat(filepath.Join(root, m[1])); err != nil {
				t.Errorf("%s names %s: %v", name, m[1], err)
			}
		}
	}
}
