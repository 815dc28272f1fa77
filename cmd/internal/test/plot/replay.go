package plot

import (
	"encoding/json"
	"fmt"
	"hash/fnv"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/replay"
)

// The text of a history is the seed of its run. The seed determines the network's delays. With package replay, it also determines the
// schedule: the order in which the goroutines run.

// isSchedule reports whether a word of the setting, such as @7, only selects a different order of the goroutines.
func isSchedule(word string) bool { return strings.HasPrefix(word, "@") }

func (h History) hash() uint64 {
	sum := fnv.New64()
	_, _ = io.WriteString(sum, h.String())
	return sum.Sum64()
}

// Seed returns the random seed for the network and the clients. Words such as @7, which select the order of the goroutines, don't affect
// it.
func (h History) Seed() uint64 {
	return History{slices.DeleteFunc(slices.Clone(h.Setting), isSchedule), h.Steps}.hash()
}

// WithSchedules returns count variants of each history, which differ in the order of the goroutines. The first variant is unchanged. The
// others have @1, @2 and so on in place of the history's own @ word.
func WithSchedules(histories []History, count int) (all []History) {
	for n := range count {
		for _, h := range histories {
			if n > 0 {
				h.Setting = append(slices.DeleteFunc(slices.Clone(h.Setting), isSchedule), fmt.Sprint("@", n))
			}
			all = append(all, h)
		}
	}
	return all
}

// replayCommand returns the shell command that plays h again.
func (s Series) replayCommand(h History) string {
	line := fmt.Sprintf("make %s %sHISTORY='%v'", s.Target, s.Prefix, h)
	if !s.replaysExactly() {
		line += fmt.Sprintf(" %sCOUNT=20 # the order of goroutines differs from run to run", s.Prefix)
	}
	return line
}

func (s Series) replaysExactly() bool { return s.Virtual && replay.Exact }

// play runs h. If exact replay is possible, play runs h in a child process, which executes the named test.
func (s Series) play(t *testing.T, test string, h History, dir string) (o Outcome) {
	if !s.replaysExactly() {
		return s.Play(t, h, dir)
	}
	if out, err := replay.Command(t, test, h.hash(), "PLOT_HISTORY="+h.String(), "PLOT_DIR="+dir).CombinedOutput(); err != nil {
		return Outcome{Fault: &FaultError{Kind: "the history's process fails", Text: fmt.Sprintf("%v\n%s", err, out), Step: len(h.Steps)}}
	}
	text, err := os.ReadFile(filepath.Join(dir, "outcome.json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &o))
	return o
}

// playForParent does nothing, except in a child process that [Series.play] has started. In that process, it runs the history, writes the
// outcome to a file for the parent, and ends the test.
func (s Series) playForParent(t *testing.T) {
	if dir := os.Getenv("PLOT_DIR"); dir != "" && replay.Begin(t) {
		text, err := json.Marshal(s.Play(t, s.MustParse(t, os.Getenv("PLOT_HISTORY"))[0], dir))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "outcome.json"), text, 0o600))
		t.SkipNow()
	}
}
