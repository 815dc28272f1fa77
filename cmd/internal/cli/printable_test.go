package cli

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"
	"unicode"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

func TestNamesStayText(t *testing.T) {
	for _, name := range []string{
		"`lockstep status; echo marker`", "`lockstep start --all --discard-local`", "\"`lockstep start --all`",
		"a\nb", "a\x1b[2Jb\r", "a\u009b2J\x7fb\u202e",
	} {
		own := problem.Say("group %s is refused: run %s", name, problem.Run("describe --groups")) // the quotes are forgotten
		about := own.Words
		stopped := result(true, false)
		stopped.Groups = &control.GroupReport{
			Warnings: []string{about},
			Offsets:  []control.UnsyncedOffset{{Group: name, Topic: "t", Error: about}},
		}
		groups := map[string]any{"groups": []control.Group{{Group: name, Topic: "t", Error: about}}}
		overview := overviewOf(verdict.NotNow, problem.Problem{Cause: about})
		overview.Verdict.Commands = own.Commands
		for args, answer := range map[string]any{
			"describe --groups --wide": groups,
			"stop --all":               stopped,
			"start --all": &control.Error{
				Kind:   control.Refused,
				Cause:  printable(about),
				Remedy: "the broker says \x1b[2J",
				Named:  own.Commands,
			},
			"status --check": overview,
		} {
			url, _ := answers(t, answer)
			out, _ := runCLI(t, strings.Fields(args+" --admin "+url)...)
			require.NotContains(t, out, "a\nb", args)
			require.NotRegexp(t, "(?m)(^  lockstep (status|start|failback)|(marker|local|all) --admin)", out, args)
			sent := args == "start --all" || args == "status --check"
			require.Equal(t, sent, strings.Contains(out, "lockstep describe --groups --admin "+url),
				"%s completes only what came as a value: %s", args, out)
			require.Negative(t, strings.IndexFunc(out, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }), "%s: %q", args, out)
		}
		url, _ := answers(t, groups)
		out, _ := runCLI(t, "describe", "--groups", "--json", "--admin", url)
		require.Equal(t, printableLines(out), out)
		var got struct{ Groups []control.Group }
		require.NoError(t, json.Unmarshal([]byte(out), &got))
		require.Equal(t, name, got.Groups[0].Group, "JSON keeps the name")
	}
}

func TestAStoredSentenceGetsOnlyTheCommandsOfItsState(t *testing.T) {
	const said = "run `lockstep recover`, or `lockstep delete --topic t`, or `lockstep delete --topic other`, or `lockstep failover --all --now`"
	for state, want := range map[ledger.State][]string{
		epoch.StateFailed:    {"recover --topic t", "delete --topic t"},
		epoch.StateMirroring: nil,
	} {
		url, _ := answers(t, map[string]any{"partitions": []control.Partition{{Mirror: "m", Topic: "t", State: state, Error: said}}})
		out, _ := runCLI(t, "describe", "--wide", "--admin", url)
		var listed []string
		for _, m := range regexp.MustCompile(`(?m)^  lockstep (.*) --admin `).FindAllStringSubmatch(out, -1) {
			listed = append(listed, m[1])
		}
		require.Equal(t, want, listed, out)
		out, _ = runCLI(t, "describe", "--admin", url)
		require.Contains(t, out, "or `lockstep delete --topic other`, or `lockstep failover --all --now`", "the rest stays readable")
	}
}
