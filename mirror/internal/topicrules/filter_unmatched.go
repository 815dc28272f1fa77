package topicrules

import (
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/topics/systopic"
)

// Idle is an expression of topics.include that matches no topic.
type Idle struct {
	Expression string
	// Like is a topic that is not selected and that the expression misses only narrowly. It is empty if there is none,
	// as for an expression that waits for topics to come.
	Like string
}

// IdleIncludes returns the include expressions that match none of the names.
func IdleIncludes(f *TopicFilter, names []string) (idle []Idle) {
	for i, x := range Includes(f) {
		if slices.ContainsFunc(names, f.include[i].MatchString) {
			continue
		}
		found := Idle{Expression: x}
		word := longestWord(x)
		for _, name := range names {
			// A typing error can explain only an application's topic that no expression includes or excludes.
			overlooked := !systopic.Is(name, false) && !Matches(f.include, name) && !f.Excluded(name)
			first := found.Like == "" || name < found.Like // Of several candidates, the first by name is suggested.
			if overlooked && first && nearlyIn(word, name) {
				found.Like = name
			}
		}
		idle = append(idle, found)
	}
	return idle
}

// nearlyIn reports whether a word occurs in a name but for a typing error or two. A short word would occur in too many.
func nearlyIn(word, name string) bool {
	return len(word) >= 4 && edits(word, strings.ToLower(name)) <= min(len(word)/4, 2)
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

// edits counts the letters that must be added, removed, changed or swapped so that word occurs in name.
func edits(word, name string) int {
	var older []int
	above := make([]int, len(name)+1)
	for i := range len(word) {
		row := append(make([]int, 0, len(above)), i+1)
		for j := range len(name) {
			n := min(above[j], above[j+1], row[j]) + 1
			if word[i] == name[j] {
				n = above[j]
			} else if i > 0 && j > 0 && word[i] == name[j-1] && word[i-1] == name[j] {
				n = min(n, older[j-1]+1) // Two neighbouring letters are swapped.
			}
			row = append(row, n)
		}
		older, above = above, row
	}
	return slices.Min(above)
}
