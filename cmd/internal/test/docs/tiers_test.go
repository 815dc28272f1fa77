package docs_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A name that matches no test would silently leave its part, and one in two parts would run twice. A part has only long tests,
// because the others run in their own tiers.
func TestTiers(t *testing.T) {
	exists, files := map[string]bool{}, sources(t)
	for name, text := range files {
		for line := range strings.Lines(text) {
			if rest, ok := strings.CutPrefix(line, "func Test"); ok && strings.HasSuffix(name, "_test.go") && strings.HasPrefix(text, "//go:build long") {
				test, _, _ := strings.Cut(rest, "(")
				exists["Test"+test] = true
			}
		}
	}
	lists := map[string][]string{}
	for _, m := range regexp.MustCompile(`(?m)^([\w.-]+) *:= (.*)$`).FindAllStringSubmatch(strings.ReplaceAll(page(t, "internal/test/tiers.mk"), "\\\n", ""), -1) {
		lists[m[1]] = strings.Fields(m[2])
	}
	tier := map[string]string{}
	for list, words := range lists {
		for _, w := range words {
			switch {
			case strings.HasPrefix(w, "./"):
				require.DirExists(t, root+"/"+strings.TrimSuffix(w, "..."), list)
			case strings.HasPrefix(w, "Test"):
				require.True(t, exists[w], "%s names %s, which is no test with the tag long", list, w)
				require.Empty(t, tier[w], "%s is in %s too", w, list)
				tier[w] = list
			}
		}
	}
	for _, area := range lists["AREAS"] {
		require.NotEmpty(t, lists["area."+area], area)
	}
	for _, part := range lists["NAMED_PARTS"] {
		require.NotEmpty(t, lists["long."+part], part)
	}
	documented := func(section string) []string { return keys(rows(t, place(t, "testing.md"), section)) }
	require.ElementsMatch(t, lists["AREAS"], documented("One area"))
	require.ElementsMatch(t, append(lists["NAMED_PARTS"], lists["PARTS"][1:]...), documented("The long tests"))
}
