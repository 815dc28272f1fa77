package twin

import (
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// truthfulWarnings returns the beginnings of the warnings that ordinary events may cause in a log. Each reports a connection that was
// lost, or work that Lockstep does by itself. None blames anybody, or asks for a person.
func truthfulWarnings() []string {
	return []string{
		"connection closed",
		"destination broker: will try again",
		"destination metadata not refreshed",
		"group membership lost; joining again",
		"ledger: can't look up the topic's leaders",
		"ledger: can't read",
		"source broker: will try again",
		"source metadata not refreshed",
		"sync of group offsets failed",
		"sync of topics failed",
		"the brokers can't be listed",
		"the compacted topic is rebuilt",
		"the mirror was away for longer than the source keeps tombstones",
		"the topic is compacted now",
		"this instance's record",
	}
}

// checkLogs checks that the instances have logged no other warning or error since the last call.
func (l *life) checkLogs() error {
	warning := regexp.MustCompile(`level=(?:WARN|ERROR) msg=("[^"]*|\S*).*`)
	for _, at := range l.both() {
		text, err := l.newLogLines(at)
		if err != nil {
			return err
		}
		for _, m := range warning.FindAllStringSubmatch(text, -1) {
			m[1] = strings.TrimPrefix(m[1], `"`)
			l.Count("warnings in the logs", m[1], 1)
			// A front that has yet to read a partition's state makes the client try again, and names itself as the cause.
			retried := strings.Contains(m[0], "NOT_LEADER_FOR_PARTITION") && strings.Contains(m[0], "is not known right now")
			truthful := slices.ContainsFunc(truthfulWarnings(), func(w string) bool { return strings.HasPrefix(m[1], w) })
			coordinatorAway := strings.Contains(m[0], "reason=no_coordinator_destination")
			if !truthful && !retried && !coordinatorAway {
				return plot.Faultf("a log warns: "+m[1], "at %s: %s", at.name, m[0])
			}
		}
	}
	return nil
}

// newLogLines returns what a site's instances have logged since the last call.
func (l *life) newLogLines(at *site) (string, error) {
	f, err := os.Open(l.logFile(at))
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	if _, err := f.Seek(at.logRead, io.SeekStart); err != nil {
		return "", err
	}
	text, err := io.ReadAll(f)
	at.logRead += int64(len(text))
	return string(text), err
}
