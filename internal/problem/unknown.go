package problem

import (
	"slices"
	"strings"
)

// Unknowns returns the Unknown of each problem that has one.
func Unknowns(found []Problem) (unknowns []string) {
	for _, p := range found {
		if p.Unknown != "" {
			unknowns = append(unknowns, p.Unknown)
		}
	}
	return unknowns
}

// Distinct returns each of some unknowns once, in their order.
func Distinct(unknowns []string) (distinct []string) {
	for _, u := range unknowns {
		if !slices.Contains(distinct, u) {
			distinct = append(distinct, u)
		}
	}
	return distinct
}

// NotKnown names each of some unknowns once. There must be at least one.
func NotKnown(unknowns []string) string {
	return "it is not known " + strings.Join(Distinct(unknowns), ", nor ")
}

// But returns what follows a yes in its first line, because that may be all that somebody reads. It is empty if nothing is unknown.
func But(unknowns []string) string {
	if len(unknowns) == 0 {
		return ""
	}
	return ", but " + NotKnown(unknowns)
}
