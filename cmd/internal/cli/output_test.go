package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// screen is a terminal.
type screen struct {
	strings.Builder
	width int
}

func (s *screen) size() (width, height int) { return s.width, 24 }

func TestFitKeepsCommandsWhole(t *testing.T) {
	for text, want := range map[string]string{
		"✗ it is paused, so run `lockstep resume --all` now": "✗ it is paused, so\n  run\n  `lockstep resume --all`\n  now",
		"  $ lockstep resume --mirror dc1 --all":             "  $ lockstep resume --mirror dc1 --all",
		"kafka-acls.sh --add --operation Read":               "kafka-acls.sh --add --operation Read",
		"lockstep: the source does not answer\nshort  line":  "lockstep: the source\ndoes not answer\nshort  line",
	} {
		require.Equal(t, want, wrapLines(text, 20))
		require.Equal(t, text, wrapLines(text, 0), "a pipe gets whole lines")
	}
}

func TestAnAnswerCountsWhatItLeavesOut(t *testing.T) {
	printed := func(flags ...string) string {
		cmd, out := &cobra.Command{}, &screen{width: 80}
		wideFlag(cmd)
		cmd.SetOut(out)
		require.NoError(t, cmd.ParseFlags(flags))
		var rows []table.Row
		var troubles remarkList
		for i := range 36 {
			rows = append(rows, table.Row{i})
			troubles.add(fmt.Sprint("t", i), fmt.Sprintf("cause %d: context deadline exceeded", i/2))
		}
		a := newOutput(cmd, "It has failed.")
		a.listRemarks(iconBad, troubles)
		a.table(table.Row{"n"}, rows)
		a.wideHint("the rest")
		require.NoError(t, a.flush())
		return out.String()
	}
	require.Regexp(t, `(?s)^It has failed\.\n✗ t0, t1: cause 0: no answer in time\.\n.*t9: [^\n]*\n… and 13 more, .* 4 │\n└[^\n]*\n… and 31 more, .*the rest\.\n$`, printed())
	require.Regexp(t, `(?s)✗ t34, t35: .* 35 │\n└[^\n]*\n$`, printed("--wide"))
}

func TestLongTroublesLeaveTheVerdictOnTheScreen(t *testing.T) {
	printed := func(words int, wide bool) string {
		cmd := &cobra.Command{}
		cmd.SetOut(&screen{width: columnsOfScreen})
		o := unknownOverview("the troubles are long")
		for i := range maxProblems + 1 {
			o.Verdict.Troubles = append(o.Verdict.Troubles, problem.Problem{
				Title: fmt.Sprint("trouble ", i), Cause: strings.Repeat("word ", words), Remedy: "Mend it.", Command: problem.Tool("true"),
			})
		}
		return verdictOutput(cmd, o, wide).text.String()
	}
	for words := 1; words <= 200; words++ {
		out := printed(words, false)
		require.LessOrEqual(t, strings.Count(out, "\n"), minOutputLines+1, out)
		if left := maxProblems + 1 - strings.Count(out, "Cause: "); left > 0 {
			require.Contains(t, out, fmt.Sprintf("… and %d more", left))
		}
	}
	require.Contains(t, printed(1, false), "trouble 3", "short ones all fit")
	require.Contains(t, printed(1000, false), "trouble 0", "the most urgent one is always shown")
	require.Contains(t, printed(1000, true), "trouble 3")
}
