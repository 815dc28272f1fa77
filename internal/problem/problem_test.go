package problem

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func oddNames() []string {
	return []string{
		"orders", "", "a b", "it's", "''", `"`, `\`, `\'`, "$'\\x41'", "$(echo x);*", "a`lockstep delete --all`",
		"\n\x1b[2J`'", "grüße\u202e", "\xff",
	}
}

func TestNamesReachTheProgramAsTheyAre(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "bash", "-c", Tool("printf", `%s\0`).With(oddNames()...).String()).Output()
	require.NoError(t, err)
	require.Equal(t, strings.Join(oddNames(), "\x00")+"\x00", string(out))
}

func FuzzCommandSurvivesText(f *testing.F) {
	for _, name := range oddNames() {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		c := Run("groups sync --group", name, "--force")
		require.Equal(t, c, parseCommand(c.String()))
		said := Say("group %s is ahead: run %s.", name, c) // the quotes are forgotten
		require.Equal(t, Commands{c}, said.Commands)
		worded := Wording{Command: func(got Command) Command {
			require.Equal(t, c, got)
			return got.With("--admin", "a")
		}}.Apply(said)
		require.True(t, strings.HasSuffix(worded.Words, c.With("--admin", "a").backticked()+"."), worded.Words)
		require.NotContains(t, Quoted(name), "`")
	})
}

func TestWordingLeavesNamesAlone(t *testing.T) {
	w := Wording{
		Command: func(c Command) Command { return c.With("--admin", "a b") },
		Prose:   strings.NewReplacer("source", "primary").Replace,
	}
	late, status := Run("late list --topic source"), Run("status")
	for text, want := range map[string]string{
		"the source has `lockstep late list --topic source`": "the primary has `lockstep late list --topic source --admin 'a b'`",
		"group \"source `lockstep list`\" on the source":     `group "source \x60lockstep list\x60" on the primary`,
		"a cut \"name `lockstep list`":                       `a cut "name \x60lockstep list\x60`,
		"group `lockstep list` on the source":                "group `lockstep list` on the primary",
		"group a`\"b: `lockstep status`, `lockstep status`":  "group a`\"b: `lockstep status --admin 'a b'`, `lockstep status --admin 'a b'`",
	} {
		require.Equal(t, want, w.Text(text, late, status))
	}
}

func TestCommandsTravelWithTheirErrors(t *testing.T) {
	check, status := Run("check"), Run("status")
	inner := Errorf("run %s: %w", check, io.EOF)
	err := errors.Join(fmt.Errorf("group `lockstep lift`: %w", inner), Errorf("%v, or %s", inner, Say("ask %s", status)))
	require.Equal(t, Commands{check, status}, CommandsOf(err))
	require.ErrorIs(t, err, io.EOF)
	require.EqualError(t, inner, "run `lockstep check`: EOF")
	require.Nil(t, CommandsOf(errors.New(inner.Error())))
}

func TestProblemKeepsItsStoredForm(t *testing.T) {
	const stored = `{"kind":"paused","blocks":true,"title":"t","cause":"c","remedy":"Resume them.","command":"lockstep resume --regex 'a.*'"}`
	var p Problem
	require.NoError(t, json.Unmarshal([]byte(stored), &p))
	require.Equal(t, Run("resume --regex", "a.*"), p.Command)
	require.Equal(t, "resume them (`lockstep resume --regex 'a.*'`)", p.ToDo().Words)
	p.Named.Add(Run("status"))
	again, err := json.Marshal(p)
	require.NoError(t, err)
	require.Equal(t, stored, string(again))

	require.NoError(t, json.Unmarshal([]byte(`{"command":"lockstep forget $(id)"}`), &p))
	require.Equal(t, "lockstep forget '$(id)'", p.Command.String())
	require.NoError(t, json.Unmarshal([]byte(`{"command":""}`), &p))
	require.Nil(t, p.Command)
}
