package topics

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	sides   = []string{"unknown", "absent", "same", "grown", "other", "doubtful", "echo"}
	stages  = []string{"none", "announced", "following", "held", "own", "dropping", "ending", "ended", "retired"}
	actions = []string{
		"", "wait", "rest", "mirror", "takeover", "leave", "adopt", "keep", "hold", "drop", "delete", "end", "forget", "clear",
	}
)

// table has a row for each stage and destination, and a column for each source. a/b is b when a deletion is due.
const table = `
.          .                      unknown absent    same     grown    other     doubtful echo
none,ended unknown,doubtful,echo  wait    wait      wait     wait     wait      wait     wait
none       absent                 wait    rest      mirror   mirror   mirror    mirror   leave
none       same,grown,other       wait    rest      takeover takeover takeover  takeover takeover
ended      absent                 wait    clear     mirror   mirror   mirror    mirror   leave
ended      same,grown,other       wait    clear     takeover takeover takeover  takeover takeover
announced  unknown,doubtful,echo  wait    wait      wait     wait     wait      wait     wait
announced  absent                 wait    end       mirror   mirror   end       mirror   leave
announced  same,grown,other       wait    end       takeover takeover end       takeover takeover
retired    unknown,doubtful,echo  wait    wait      wait     wait     wait      wait     wait
retired    absent,same,grown,other wait   clear     leave    leave    clear     leave    leave
following,held,own,dropping unknown,doubtful,echo wait wait wait wait wait      wait     wait
following,held,own,dropping absent,other end end    end      end      end       end      end
following  same,grown             wait    keep/drop mirror   mirror   keep/drop hold     mirror
held       same,grown             wait    keep/drop rest     rest     keep/drop rest     rest
own        same                   rest    rest      rest     rest     rest      rest     rest
own        grown                  adopt   adopt     adopt    adopt    adopt     adopt    adopt
dropping   same,grown             delete  delete    delete   delete   delete    delete   delete
ending     unknown,absent,same,grown,other,doubtful,echo forget forget forget forget forget forget forget`

func cells(t *testing.T) map[Facts]Action {
	t.Helper()
	out := map[Facts]Action{}
	rows := strings.Split(strings.TrimSpace(table), "\n")
	require.Equal(t, sides, strings.Fields(rows[0])[2:])
	for _, row := range rows[1:] {
		words := strings.Fields(row)
		for stage := range strings.SplitSeq(words[0], ",") {
			for here := range strings.SplitSeq(words[1], ",") {
				for source, cell := range words[2:] {
					both := strings.Split(cell, "/")
					for due, action := range map[bool]string{false: both[0], true: both[len(both)-1]} {
						f := Facts{Presence(source), Presence(slices.Index(sides, here)), Stage(slices.Index(stages, stage)), due}
						require.NotContains(t, out, f, row)
						out[f] = Action(slices.Index(actions, action))
					}
				}
			}
		}
	}
	require.Len(t, out, 2*len(sides)*len(sides)*len(stages))
	return out
}

func TestEveryCell(t *testing.T) {
	require.Len(t, sides, int(MirroredFromLocal)+1)
	require.Len(t, stages, int(Retired)+1)
	for f, want := range cells(t) {
		require.Equal(t, actions[want], actions[Next(f)], "%s, source %s, destination %s, due %v",
			stages[f.Stage], sides[f.Source], sides[f.Destination], f.Due)
	}
}

func TestLaws(t *testing.T) {
	for f := range cells(t) {
		next := Next(f)
		if next == MarkForDeletion {
			require.True(t, f.Due && f.Stage != FailedOver, "records are destroyed only on request: %+v", f)
		}
		if next == Delete {
			require.Contains(t, []Presence{Same, Grown}, f.Destination, "only the copy itself is deleted: %+v", f)
		}
		if next == MarkEnding && f.Stage != Registered {
			require.Contains(t, []Presence{Absent, Other}, f.Destination, "the records of a topic that may exist stay: %+v", f)
		}
		if f.Stage == FailedOver {
			blind := f
			blind.Source = Unknown
			require.Equal(t, Next(blind), next, "a failed-over topic needs no source: %+v", f)
		}
	}
}
