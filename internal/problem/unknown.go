package problem

import (
	"slices"
	"strings"
)

// Unknowns collects the Unknown field of each problem, and skips empty values.
func Unknowns(found []Problem) (unknowns []string) {
	for _, p := range found {
		if p.Unknown != "" {
			unknowns = append(unknowns, p.Unknown)
		}
	}
	return unknowns
}

// Distinct returns unknowns without duplicates, in the original order.
func Distinct(unknowns []string) (distinct []string) {
	for _, u := range unknowns {
		if !slices.Contains(distinct, u) {
			distinct = append(distinct, u)
		}
	}
	return distinct
}

// NotKnown returns the sentence "it is not known …", which lists each of unknowns once. unknowns must not be empty.
func NotKnown(unknowns []string) string {
	return "it is not known " + strings.Join(Distinct(unknowns), ", nor ")
}

// UnknownsSuffix returns ", but it is not known …", or "" if unknowns is empty. Callers append the suffix to the first line of a result
// that says "ready", because an operator may read only that line.
func UnknownsSuffix(unknowns []string) string {
	if len(unknowns) == 0 {
		return ""
	}
	return ", but " + NotKnown(unknowns)
}
