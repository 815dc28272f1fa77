package docs_test

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// sources returns the repository's text files by their path from the root,
// without this file, which has to spell what it forbids.
func sources(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{}
	require.NoError(t, fs.WalkDir(os.DirFS(root), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir():
			hidden := name != "." && name != ".ci" && strings.HasPrefix(d.Name(), ".")
			if hidden || slices.Contains([]string{"bin", "node_modules", "fuzz", "rapid"}, d.Name()) {
				return fs.SkipDir
			}
		case d.Type().IsRegular() && name != ".git" && name != "cmd/internal/test/docs/words_test.go":
			if text := page(t, name); utf8.ValidString(text) {
				out[name] = text
			}
		}
		return nil
	}))
	return out
}

// outsideTests reports whether a file is Go code that is neither a test nor a part of the tests' own packages.
func outsideTests(name string) bool {
	return path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") && !strings.Contains(name, "internal/test/")
}

var (
	privateRE  = regexp.MustCompile(`\bDESIGN\b|\b[Ff]acts[ -]E?\d|\bshared/(?:kafka|found|model)|\b[Ii]ssues? #?\d{1,2}\b|/work/\w`)
	publicRE   = regexp.MustCompile(`RFC ?\d|KIP-\d|https://`)
	markdownRE = regexp.MustCompile(`[\w./:-]*\w\.md\b`)
)

// outsideCitation returns what a line cites that is neither public nor one of files.
func outsideCitation(line string, files map[string]string) string {
	// Every citation has one of these. Looking for them first saves half a minute under the race detector.
	if !slices.ContainsFunc([]string{"DESIGN", "acts", "shared/", "ssue", "/work/", "§", ".md"}, func(s string) bool { return strings.Contains(line, s) }) {
		return ""
	}
	if found := privateRE.FindString(line); found != "" {
		return found
	}
	if strings.Contains(line, "§") && !publicRE.MatchString(line) {
		return "§" // no page of the repository has numbered sections
	}
cited:
	for _, cited := range markdownRE.FindAllString(line, -1) {
		for name := range files {
			if strings.Contains(cited, "://") || path.Base(name) == path.Base(cited) {
				continue cited
			}
		}
		return cited
	}
	return ""
}

func TestOutsideCitationsAreRecognised(t *testing.T) {
	for line, want := range map[string]string{
		"// the chain rule (DESIGN": "DESIGN",
		"// §10): of the partition": "§",
		"// as in facts E1":         "facts E1",
		"// see wire.md":            "wire.md",
		"// (issue 4)":              "issue 4",
		"// see docs/design.md":     "",
		"// RFC 7628 §3.1":          "",
		"https://example.com/x.md":  "",
	} {
		require.Equal(t, want, outsideCitation(line, map[string]string{"docs/design.md": ""}), line)
	}
}

// A reader can open every text that the repository cites.
func TestNoOutsideCitations(t *testing.T) {
	files := sources(t)
	for name, text := range files {
		if path.Ext(name) == ".svg" {
			continue
		}
		for i, line := range strings.Split(text, "\n") {
			if cited := outsideCitation(line, files); cited != "" {
				t.Errorf("%s:%d cites %q, which a reader can't open: state the fact itself", name, i+1, cited)
			}
		}
	}
}

// Every id that a comment, a test's name or a scenario uses is explained once, and has a test.
func TestHazardsAreExplained(t *testing.T) {
	const id = `[HMFEITRWZ]\d{1,2}[a-d]?`
	explained := map[string]bool{}
	for _, m := range regexp.MustCompile(`(?m)^\| (`+id+`(?:, `+id+`)*) \|(.*)$`).FindAllStringSubmatch(page(t, place(t, "hazards.md")), -1) {
		cells := 1 // a rule or an example
		if strings.ContainsAny(m[1], "HMFW") {
			cells = 2 // a story and its guard
		}
		require.Regexp(t, "^"+strings.Repeat(` [^|]+\. \|`, cells)+" `Test[^|]+\\|$", m[2], m[1])
		for name := range strings.SplitSeq(m[1], ", ") {
			require.False(t, explained[name], "%s stands twice", name)
			explained[name] = true
		}
	}
	places := regexp.MustCompile(`(?m)(?://|^#|^scenario ).*|^func Test(?:` + id + `)+`)
	run, one := regexp.MustCompile(`\b(?:Test)?(?:`+id+`)+\b`), regexp.MustCompile(id)
	for name, text := range sources(t) {
		if path.Ext(name) != ".go" && !strings.HasPrefix(name, "epoch/testdata/") {
			continue
		}
		var runs []string
		for line := range strings.Lines(text) {
			// Expressions are slow under the race detector, so they see only the lines that can have an id.
			if strings.ContainsAny(line, "0123456789") && (strings.Contains(line, "//") || !strings.HasPrefix(line, "\t")) {
				runs = append(runs, run.FindAllString(places.FindString(line), -1)...)
			}
		}
		for _, used := range one.FindAllString(strings.Join(runs, " "), -1) {
			if !explained[used] {
				t.Errorf("%s names %s, which hazards.md doesn't explain", name, used)
			}
		}
	}
}

// The tests that any page names exist, and so do the identifiers that the pages
// for developers name.
func TestNamesExist(t *testing.T) {
	have := map[string]bool{}
	apart := func(r rune) bool { return r != '_' && !unicode.IsLetter(r) && !unicode.IsDigit(r) }
	for name, text := range sources(t) {
		if path.Ext(name) != ".go" {
			continue
		}
		for line := range strings.Lines(text) {
			code, _, _ := strings.Cut(line, "//") // the names in a comment don't count
			for w := range strings.FieldsFuncSeq(code, apart) {
				have[w] = true
			}
		}
	}
	internals := append(designPages(t), "docs/internals/hazards.md", "docs/internals/libraries.md")
	test := regexp.MustCompile(`^(?:Test|Fuzz|Benchmark)[A-Z]`)
	file := regexp.MustCompile(`\.(?:go|txt)$`)
	for name, text := range pages(t) {
		for _, m := range regexp.MustCompile("`([A-Za-z]\\w*(?:\\.\\w+)*)`").FindAllStringSubmatch(text, -1) {
			if file.MatchString(m[1]) {
				continue // It is the name of a file, and no identifier.
			}
			if !test.MatchString(m[1]) && !slices.Contains(internals, name) {
				continue // Outside the pages about the internals, only the names of tests are checked.
			}
			if slices.ContainsFunc(strings.Split(m[1], "."), func(w string) bool { return !have[w] }) {
				t.Errorf("%s names %s, which the code doesn't have", name, m[1])
			}
		}
	}
}

// Links lead from the README to every page.
func TestEveryPageIsReachable(t *testing.T) {
	all, reached := pages(t), map[string]bool{}
	var visit func(name string)
	visit = func(name string) {
		if reached[name] {
			return
		}
		reached[name] = true
		for _, m := range linkRE.FindAllStringSubmatch(all[name], -1) {
			target, _, _ := strings.Cut(m[1], "#")
			visit(path.Join(path.Dir(name), target))
		}
	}
	visit("README.md")
	for name := range all {
		require.True(t, reached[name], "no link leads to %s", name)
	}
}
