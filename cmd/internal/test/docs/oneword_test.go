package docs_test

import (
	"go/scanner"
	"go/token"
	"path"
	"regexp"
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

// Users read "failover" and "switch": in their pages, which include every command's help, in what is deployed, on the
// status page, and in each sentence of the product.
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
			if lower := strings.ToLower(line); !strings.Contains(lower, "stop") && !strings.Contains(lower, "cut") {
				continue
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
