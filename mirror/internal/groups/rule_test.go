package groups

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// ruleTable is the life of an offset. The first row that matches a situation counts, and * matches anything.
const ruleTable = `
partition  source       here                                   claim                       members  order        |  action  state
*          garbled      *                                      *                           *        *            |  leave   garbled_offset
*          early        *                                      *                           *        *            |  leave   epoch_unknown

mirrored   gone         behind,level,aboveEnd,ahead,truncated  sources                     no       *            |  remove  no_offset
mirrored   untold,gone  truncated                              *                           yes      *            |  lower   active_here
mirrored   untold,gone  truncated                              *                           no       *            |  lower   synced
*          untold,gone  *                                      *                           *        *            |  leave   no_offset

*          *            level                                  *                           *        *            |  leave   synced
mirrored   *            aboveEnd                               *                           *        *            |  leave   end_behind
mirrored   *            ahead                                  unclaimed,clients,skipping  *        none,force   |  leave   moved_here
mirrored   *            *                                      *                           yes      *            |  follow  active_here
mirrored   *            *                                      *                           no       *            |  follow  synced

stopped    *            aboveEnd,ahead,truncated               skipping                    *        none,force   |  leave   moved_here
stopped    *            aboveEnd,ahead,truncated               skipping                    yes      *            |  follow  active_here
stopped    *            aboveEnd,ahead,truncated               skipping                    no       *            |  follow  synced
stopped    unchanged    *                                      *                           *        *            |  leave   synced
stopped    committed    aboveEnd,ahead,truncated               unclaimed,clients           *        *            |  leave   moved_here
stopped    committed    missing,behind                         clients                     *        none,rewind  |  leave   moved_here
stopped    committed    *                                      *                           yes      *            |  follow  active_here
stopped    committed    *                                      *                           no       *            |  follow  synced
`

func TestRuleInEveryCell(t *testing.T) {
	axes := [][]string{
		{"mirrored", "stopped"},
		{"untold", "gone", "garbled", "early", "committed", "unchanged"},
		{"missing", "behind", "level", "aboveEnd", "ahead", "truncated"},
		{"unclaimed", "sources", "clients", "skipping"},
		{"no", "yes"},
		{"none", "force", "rewind", "both"},
	}
	require.Equal(t, []int{int(sourceCaseEnd), int(destinationCaseEnd), int(originEnd)}, []int{len(axes[1]), len(axes[2]), len(axes[3])})
	var rows [][]string
	for line := range strings.Lines(ruleTable) {
		if row := strings.Fields(line); len(row) > 0 && row[0] != "partition" {
			rows = append(rows, row)
		}
	}
	cells := 1
	for _, axis := range axes {
		cells *= len(axis)
	}
	used := map[int]bool{}
	for cell := range cells {
		var at [6]int
		var words [6]string
		for i, axis := range axes {
			at[i], cell = cell%len(axis), cell/len(axis)
			words[i] = axis[at[i]]
		}
		row := slices.IndexFunc(rows, func(row []string) bool {
			for i, word := range words {
				if row[i] != "*" && !slices.Contains(strings.Split(row[i], ","), word) {
					return false
				}
			}
			return true
		})
		require.GreaterOrEqual(t, row, 0, "no row for %v", words)
		used[row] = true
		s := ruleInput{
			sourceCase(at[1]), destinationCase(at[2]), Origin(at[3]), at[4] == 1, at[0] == 1, Overrides{at[5]&1 != 0, at[5]&2 != 0},
		}
		do, why := rule(s)
		require.Equal(t, strings.Join(rows[row][7:], " "),
			fmt.Sprint([]string{"leave", "follow", "lower", "remove"}[do], " ", why), words)

		if !s.failedOver && s.src == srcCommitted && s.dst == dstAhead && do == keepOffset {
			require.Equal(t, ClientCommitted, why, "%v: a skip is never silent", words)
		}
	}
	require.Len(t, used, len(rows))
}
