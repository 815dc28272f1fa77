package cli

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// keyboard is the input of a terminal.
type keyboard struct{ io.Reader }

func (keyboard) size() (width, height int) { return 200, 24 }

// atTerminal runs a command line as a person would who types an answer.
func (s *site) atTerminal(line, typed string) (string, int) {
	cmd, out := rootCommand(), &screen{width: 200}
	cmd.SetIn(keyboard{strings.NewReader(typed)})
	cmd.SetOut(out)
	cmd.SetErr(out)
	cmd.SetArgs(strings.Fields(line + " --config " + s.path))
	code := exitCode(cmd.ExecuteContext(s.t.Context()))
	return out.String(), code
}

func TestLostAsksAPersonIfTheClusterResponds(t *testing.T) {
	const line, question = "switch --mirror dc1 --to destination --lost", "Fail over all the same? Type yes"
	for name, story := range map[string]func(*world.World, *site){
		"it answers": func(t *world.World, s *site) {
			out, code := s.atTerminal(line, "no\n")
			require.Regexp(t, "(?s)^The source still answers.*`lockstep switch --mirror dc1 .*` switches without a loss", out)
			require.Equal(t, exitFailed, code)
			s.ready(1)
			out, code = s.atTerminal(line, "yes\n")
			require.Contains(t, out, question)
			require.Zero(t, code, out)
		},
		"it is lost": func(t *world.World, s *site) {
			s.src.Close()
			out, code := s.atTerminal(line, "")
			require.NotContains(t, out, question)
			require.Zero(t, code, out)
		},
		"a script": func(_ *world.World, s *site) { s.says(line, 0, "Switched") },
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(t *world.World, s *site) {
				s.saveWithFront()
				s.src.create("t-1", 1)
				s.start()
				s.ready(1)
				story(t, s)
			})
		})
	}
}
