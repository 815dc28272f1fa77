package docs_test

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A long test whose file names no part would never run. A part has only long tests, because the others run in their own tiers.
func TestTiers(t *testing.T) {
	mark := regexp.MustCompile(`(?m)^//test:part (\S+)$`)
	test := regexp.MustCompile(`(?m)^func Test\w+\(t `)
	parts := map[string]bool{}
	for name, text := range sources(t) {
		marks := mark.FindAllStringSubmatch(text, -1)
		// The histories have targets of their own, which build them for exact replay.
		if !strings.HasPrefix(text, "//go:build long") || !test.MatchString(text) || strings.Contains(name, "/plays/") {
			require.Empty(t, marks, "%s names a part, but has no test for one", name)
			continue
		}
		require.Len(t, marks, 1, `%s needs one line "//test:part NAME" below its tag`, name)
		parts[marks[0][1]] = true
	}
	lists := map[string][]string{}
	assignment := regexp.MustCompile(`(?m)^([\w.-]+) *:= (.*)$`)
	tiers := strings.ReplaceAll(page(t, "internal/test/tiers.mk"), "\\\n", "")
	for _, m := range assignment.FindAllStringSubmatch(tiers, -1) {
		lists[m[1]] = strings.Fields(m[2])
	}
	for list, words := range lists {
		for _, w := range words {
			if strings.HasPrefix(w, "./") {
				require.DirExists(t, root+"/"+strings.TrimSuffix(w, "..."), list)
			}
		}
	}
	for _, area := range lists["AREAS"] {
		require.NotEmpty(t, lists["area."+area], area)
	}
	documented := func(section string) []string { return keys(rows(t, place(t, "testing.md"), section)) }
	require.ElementsMatch(t, lists["AREAS"], documented("One area"))
	require.ElementsMatch(t, slices.AppendSeq(lists["OTHER_PARTS"], maps.Keys(parts)), documented("The long tests"))
}
