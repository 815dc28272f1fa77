//go:build long

package e2e_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// reordering says that Lockstep has closed a connection to keep a producer's batches in order, when their partition got a new leader.
const reordering = "became writable between two batches of a producer"

// brokerWarnings are true while a broker is away, or has handed a partition over.
func brokerWarnings() []string {
	return []string{
		"source broker: will try again",
		"destination broker: will try again",
		"ledger: can't read",
		// Whichever request meets the broker at that moment fails, and its warning gives the true cause.
		"connection refused",
		"err=EOF",
		"NOT_COORDINATOR",
		"COORDINATOR_LOAD_IN_PROGRESS",
		"COORDINATOR_NOT_AVAILABLE",
		reordering,
	}
}

// killWarnings are true after an instance was killed.
func killWarnings() []string {
	return []string{"an instance has fallen silent, so its partitions are taken over"}
}

// judgeWarnings fails the test for each warning or error in the instances' logs that the event of that moment doesn't explain. Nobody
// but Lockstep and the test touches the clusters, so any other one is a false alarm, or blames somebody else for Lockstep's own work.
func (s *standbyLife) judgeWarnings() {
	pattern := regexp.MustCompile(`(?m)^time=(\S+) level=(\w+) msg=("(?:[^"\\]|\\.)*"|\S+).*`)
	files, err := filepath.Glob(s.logOf("*"))
	require.NoError(s, err)
	explained := map[string]int{}
	unexplained := map[string][]string{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(s, err)
		lines := pattern.FindAllStringSubmatch(string(text), -1)
		require.NotEmpty(s, lines, "%s has another format", file)
		for _, line := range lines {
			level, message := line[2], line[3]
			at, err := time.Parse(time.RFC3339, line[1])
			require.NoError(s, err)
			if level == "INFO" {
				continue
			}
			if at.Before(s.began) {
				continue // New clusters have no coordinators yet, and somebody is there to watch the first start.
			}
			event := s.eventAt(at)
			subject := event.kind + ": " + message
			if slices.ContainsFunc(event.warnings, func(part string) bool { return strings.Contains(line[0], part) }) {
				explained[subject]++
				continue
			}
			unexplained[subject] = append(unexplained[subject], fmt.Sprint(filepath.Base(file), ": ", line[0]))
		}
	}
	for _, subject := range slices.Sorted(maps.Keys(explained)) {
		s.Logf("%d warnings with a reason, at %s", explained[subject], subject)
	}
	for _, subject := range slices.Sorted(maps.Keys(unexplained)) {
		s.Errorf("%d warnings without a reason, at %s\nthe first is in %s", len(unexplained[subject]), subject, unexplained[subject][0])
	}
}

func (s *standbyLife) eventAt(at time.Time) lifeEvent {
	for _, event := range s.played {
		if at.After(event.from) && at.Before(event.to) {
			return event.lifeEvent
		}
	}
	return lifeEvent{kind: "rest"}
}
