package topicrules

import "strings"

// Includes returns a filter's include expressions as they were given.
func Includes(f *TopicFilter) (exprs []string) {
	for _, re := range f.include {
		exprs = append(exprs, strings.TrimSuffix(strings.TrimPrefix(re.String(), `\A(?s:`), `)\z`))
	}
	return exprs
}
