package topicrules

import (
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/topics/systopic"
)

// UnmatchedInclude is an expression of topics.include that matches no topic, together with a topic that the operator may have meant.
// Lockstep uses it to warn about typing errors.
type UnmatchedInclude struct {
	Expression string
	// Like is an unselected topic that the expression nearly matches. Like is empty if there is no such topic, for example if the
	// expression is meant for topics that don't exist yet.
	Like string
}

// UnmatchedIncludes returns the include expressions that match none of the names.
func UnmatchedIncludes(f *TopicFilter, names []string) (unmatched []UnmatchedInclude) {
	for i, x := range Includes(f) {
		if slices.ContainsFunc(names, f.include[i].MatchString) {
			continue
		}
		found := UnmatchedInclude{Expression: x}
		word := longestWord(x)
		for _, name := range names {
			// A topic can be suggested only if it is an application's topic, and no expression includes or excludes it.
			overlooked := !systopic.Is(name, false) && !Matches(f.include, name) && !f.Excluded(name)
			first := found.Like == "" || name < found.Like // Of several candidates, the first by name is suggested.
			if overlooked && first && nearlyOccursIn(word, name) {
				found.Like = name
			}
		}
		unmatched = append(unmatched, found)
	}
	return unmatched
}

// nearlyOccursIn reports whether word occurs in name, allowing for one or two typing errors. A short word never matches, because it would
// occur in too many names.
func nearlyOccursIn(word, name string) bool {
	return len(word) >= 4 && editDistance(word, strings.ToLower(name)) <= min(len(word)/4, 2)
}

// operators matches the parts of an expression that are not plain text.
var operators = regexp.MustCompile(`\[[^]]*]|\{[^}]*}|\\\w|\.?[*+?]|[()|^$]`)

func longestWord(expression string) string {
	if expression == "" {
		return ""
	}
	word := slices.MaxFunc(operators.Split(expression, -1), func(a, b string) int { return len(a) - len(b) })
	return strings.ToLower(strings.ReplaceAll(word, `\`, ""))
}

// editDistance returns how many letters must be added, removed, changed or transposed so that word occurs in name.
func editDistance(word, name string) int {
	var older []int
	above := make([]int, len(name)+1)
	for i := range len(word) {
		row := append(make([]int, 0, len(above)), i+1)
		for j := range len(name) {
			n := min(above[j], above[j+1], row[j]) + 1
			if word[i] == name[j] {
				n = above[j]
			} else if i > 0 && j > 0 && word[i] == name[j-1] && word[i-1] == name[j] {
				n = min(n, older[j-1]+1) // Two neighbouring letters are transposed.
			}
			row = append(row, n)
		}
		older, above = above, row
	}
	return slices.Min(above)
}
