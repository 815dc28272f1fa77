package check

import (
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// result is what one check has found, and where. The problem's Kind names the check, and Blocks makes `lockstep check` fail. If the check
// has passed, Cause says what it has seen.
type result struct {
	problem.Problem
	where  string   // such as "destination", or the name of a cluster or a mirror
	by     *checker // knows what to call the clusters
	passed bool
	urgent bool // the problem would prevent a switch
	// briefCause is the same text as Cause, except that each long list of names is cut off after a few names.
	briefCause  string
	punctuation punctuation // empty if there is no remedy
}

// punctuation is the format with which a remedy is appended to its cause.
type punctuation string

const (
	afterColon     punctuation = ": %s"
	afterSemicolon punctuation = "; %s"
	afterFullStop  punctuation = ". %s"
	afterQuestion  punctuation = "? %s"
	inParentheses  punctuation = " (%s)"
)

// around returns the text that follows a cause which has the given remedy.
func (p punctuation) around(remedy string) string {
	if p == "" {
		return ""
	}
	return fmt.Sprintf(string(p), remedy)
}

// add adds the result of a check. The format and its arguments give only the cause. Add a remedy with [result.advise].
func (k *checker) add(l Level, where, what, format string, args ...any) *result {
	short := slices.Clone(args)
	for i, arg := range args {
		if names, ok := arg.([]string); ok && len(names) > maxBriefNames {
			short[i] = "[" + problem.ListFirst(names, maxBriefNames) + "]"
		}
	}
	cause := k.formatWithNames(format, args)
	r := &result{
		Problem:    problem.Problem{Kind: what, Blocks: l == Fail, Cause: cause.Words, Named: cause.Commands},
		where:      where,
		by:         k,
		passed:     l == OK,
		briefCause: k.formatWithNames(format, short).Words,
	}
	k.results = append(k.results, r)
	return r
}

// addUnknown adds a warning about something that the check could not determine. The first argument names that thing in a few words, and may
// be empty. These words appear in the first line of the output, even when the check passes.
func (k *checker) addUnknown(unknown, where, what, format string, args ...any) *result {
	r := k.add(Warn, where, what, format, args...)
	r.Unknown = k.withNames(unknown)
	return r
}

// advise sets the remedy, which the output shows after the cause and a colon.
func (r *result) advise(format string, args ...any) { r.adviseWith(afterColon, format, args...) }

// adviseWith is like [result.advise], but with other punctuation than a colon.
func (r *result) adviseWith(p punctuation, format string, args ...any) {
	r.Remedy = r.Named.Keep(r.by.formatWithNames(format, args))
	r.punctuation = p
}

func (r *result) level() Level {
	switch {
	case r.passed:
		return OK
	case r.Blocks:
		return Fail
	}
	return Warn
}

// finding converts the result into a line of the output, which has the cause and the remedy in one text.
func (r *result) finding() Finding {
	remedy := r.punctuation.around(r.Remedy)
	w := r.by.addClusterFlag(r.where)
	return Finding{
		Level:    r.level(),
		Where:    r.where,
		What:     r.Kind,
		Detail:   w.Text(r.Cause+remedy, r.Named...),
		Brief:    w.Text(r.briefCause+remedy, r.Named...),
		Unknown:  r.Unknown,
		Commands: w.Commands(r.Named),
	}
}

// findingsOf converts results into the output. It puts the warnings that would prevent a switch first, because the short output shows only
// the first few warnings.
func findingsOf(results []*result) []Finding {
	var urgent, others []Finding
	for _, r := range results {
		if r.urgent {
			urgent = append(urgent, r.finding())
		} else {
			others = append(others, r.finding())
		}
	}
	return append(urgent, others...)
}
