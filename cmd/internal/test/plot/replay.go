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

// A history's text is its seed. It decides the network's delays, and with package replay also the order of the goroutines.

// isSchedule reports whether a word of the setting, such as @7, only picks another order of the goroutines.
func isSchedule(word string) bool { return strings.HasPrefix(word, "@") }

func (h History) sum() uint64 {
	sum := fnv.New64()
	_, _ = io.WriteString(sum, h.String())
	return sum.Sum64()
}

// Seed is for the network and the clients. It is the same under all schedules.
func (h History) Seed() uint64 {
	return History{slices.DeleteFunc(slices.Clone(h.Setting), isSchedule), h.Steps}.sum()
}

// Scheduled returns each history under count schedules: as it is, and then with @1, @2 and so on in place of its own.
func Scheduled(histories []History, count int) (all []History) {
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

// command returns the line for a shell that plays a history again.
func (s Series) command(h History) string {
	line := fmt.Sprintf("make %s %sHISTORY='%v'", s.Target, s.Prefix, h)
	if !s.exact() {
		line += fmt.Sprintf(" %sCOUNT=20 # the order of goroutines differs from run to run", s.Prefix)
	}
	return line
}

func (s Series) exact() bool { return s.Virtual && replay.Exact }

// play gives a history a process of its own, if that makes it replay exactly. The process runs the named test.
func (s Series) play(t *testing.T, test string, h History, dir string) (o Outcome) {
	if !s.exact() {
		return s.Play(t, h, dir)
	}
	if out, err := replay.Command(t, test, h.sum(), "PLOT_HISTORY="+h.String(), "PLOT_DIR="+dir).CombinedOutput(); err != nil {
		return Outcome{Fault: &FaultError{Kind: "the history's process fails", Text: fmt.Sprintf("%v\n%s", err, out), Step: len(h.Steps)}}
	}
	text, err := os.ReadFile(filepath.Join(dir, "outcome.json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &o))
	return o
}

// playForParent is the other side of play. In such a process it ends the test.
func (s Series) playForParent(t *testing.T) {
	if dir := os.Getenv("PLOT_DIR"); dir != "" && replay.Begin(t) {
		text, err := json.Marshal(s.Play(t, s.Parsed(t, os.Getenv("PLOT_HISTORY"))[0], dir))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "outcome.json"), text, 0o600))
		t.SkipNow()
	}
}
