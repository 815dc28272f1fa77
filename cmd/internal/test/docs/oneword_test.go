package docs_test

import (
	"go/scanner"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	// formerWordRE matches "cutover", and "stop" where it means a failover. Clients and processes may still stop, and the
	// state is still STOPPED.
	formerWordRE = regexp.MustCompile(`(?i:\bcut-?overs?\b)|\bwatch_after_stop\b|\bon_exclude: stop\b` +
		`|\b(?i:an?|the|each|every|its|this|last|planned|pending|forced) stops?\b` +
		`|\b[Ss]top(?:s|ped|ping)? (?:(?:an?|the|all|each) )?(?:topic|partition|mirror)s?\b` +
		`|\b(?:topic|partition|mirror)s? (?:is|are|was|were|(?:has|have) been) stopped\b`)
	// formerRecordsRE matches other words for diverged records, and "cut" for hiding them. A link may still be cut.
	formerRecordsRE = regexp.MustCompile(`(?i)\b(?:late|cut|direct) (?:record|offset)s?\b|\bstrays?\b|\b(?:late|cut)\.jsonl` +
		`|\b(?:records?|offsets?|that|what|nothing) (?:is|are|was|were|(?:will|would) be) cut(?:[^ ]|$| [^o])` +
		`|\b(?:failback(?: here| then)?|Lockstep|It|That|This) (?:has |would )?cuts?\b`)
	// formerNamesRE matches the places that have to say what a key or a command was called.
	formerNamesRE = regexp.MustCompile("Other names: .*|(?m)^\\| name \\| former name \\|\n(?:\\|.*\n)+")
)

func TestFormerWordsAreRecognised(t *testing.T) {
	for text, want := range map[string]string{
		"add a listener with `cutover: dc1`": "cutover",
		"The stop waits for the source.":     "The stop",
		"records of the stopped topic":       "stopped topic",
		"when a partition is stopped":        "partition is stopped",
		"Stop the topics first.":             "Stop the topics",
		"Stop its consumers.":                "",
		"while a partition is STOPPED":       "",
		"the topic `__lockstep_stops`":       "",
	} {
		require.Equal(t, want, formerWordRE.FindString(text), text)
	}
}

func TestFormerWordsForRecordsAreRecognised(t *testing.T) {
	for text, want := range map[string]string{
		"Count the late records":       "late records",
		"Collect stray records":        "stray",
		"--output cut.jsonl":           "cut.jsonl",
		"the records that were cut.":   "that were cut.",
		"A failback here cuts nothing": "failback here cuts",
		"clients that were cut off":    "",
		"while the link is cut":        "",
		"lockstep late list":           "",
	} {
		require.Equal(t, want, formerRecordsRE.FindString(text), text)
	}
}

// Users read "failover", "switch" and "diverged records": in their pages, which include every command's help, in what is deployed,
// on the status page, and in each sentence of the product.
func TestOneWordForEach(t *testing.T) {
	for name, text := range sources(t) {
		switch {
		case path.Ext(name) == ".go":
			if !outsideTests(name) || strings.HasPrefix(name, "bench/") {
				continue
			}
			text = sentences(text)
		case !forOperators(name) && !strings.HasPrefix(name, "deploy/") && !strings.Contains(name, "/page/assets/"):
			continue
		}
		for line := range strings.Lines(formerNamesRE.ReplaceAllString(text, "")) {
			// Expressions are slow under the race detector.
			lower := strings.ToLower(line)
			inLine := func(word string) bool { return strings.Contains(lower, word) }
			if !slices.ContainsFunc([]string{"stop", "cut", "late ", "late.", "stray", "direct "}, inLine) {
				continue
			}
			if found := formerRecordsRE.FindString(line); found != "" {
				t.Errorf("%s has %q, where users read that diverged records are hidden: %s", name, found, line)
			}
			if found := formerWordRE.FindString(line); found != "" {
				t.Errorf("%s has %q, where users read failover or switch: %s", name, found, line)
			}
		}
	}
}

// sentences returns a Go file's strings of several words, without the fields' tags. The reference has the texts of those.
func sentences(source string) string {
	var s scanner.Scanner
	var b strings.Builder
	s.Init(token.NewFileSet().AddFile("", -1, len(source)), []byte(source), nil, 0)
	for _, kind, text := s.Scan(); kind != token.EOF; _, kind, text = s.Scan() {
		if kind == token.STRING && strings.Contains(text, " ") && !strings.HasPrefix(text, "`yaml:") {
			b.WriteString(text + "\n")
		}
	}
	return b.String()
}

// A newcomer's first hour needs at most 12 of Lockstep's own terms. The guides leave room for two that only their commands print.
func TestGuidesNeedFewTerms(t *testing.T) {
	// The expression leaves out the states, which are in upper case, and the usual words "source, destination".
	rows := regexp.MustCompile(`(?m)^\| ([a-z ]+) \| [A-Z]`).FindAllStringSubmatch(page(t, "docs/reference/terms.md"), -1)
	for _, guide := range []string{"docs/standby.md", "docs/migration.md"} {
		text := linkRE.ReplaceAllString(page(t, guide), "]")
		var used []string
		for _, row := range rows {
			if regexp.MustCompile(`(?i)\b` + row[1] + `(?:s|es|p?ed|p?ing)?\b`).MatchString(text) {
				used = append(used, row[1])
			}
		}
		require.Contains(t, used, "switch", guide)
		require.LessOrEqual(t, len(used), 10, "%s uses these terms: %v", guide, used)
	}
}
