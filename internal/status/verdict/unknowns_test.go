package verdict

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func TestAReadyVerdictNamesEachUnknownOfItsClients(t *testing.T) {
	verdict := func(s State, command string) Verdict {
		return Verdict{State: s, Text: "So it is", Next: Step{Text: nothingToDo}, Command: problem.Run(command)}
	}
	res := Result{Verdict: verdict(Ready, "switch"), Mirrors: []Mirror{
		{Name: "a", Verdict: verdict(Ready, "switch --mirror a")},
		{Name: "b", Verdict: verdict(Ready, "switch --mirror b")},
		{Name: "proven", Verdict: verdict(Ready, "switch --mirror proven")},
		{Name: "without a front", Verdict: verdict(Ready, "failover --all")},
		{Name: "moved", Verdict: verdict(FailedOver, "switch --mirror moved")},
	}}
	unknowns := map[string][]string{"a": {"who"}, "b": {"who", "why"}, "without a front": {"when"}, "moved": {"where"}}
	res.AddUnknowns(func(mirror string) []string { return unknowns[mirror] })

	require.Equal(t, "So it is; it is not known who, nor why", res.Text)
	require.Equal(t, Ready, res.State)
	require.Equal(t, "So it is; it is not known who", res.Mirrors[0].Text)
	require.Equal(t, problem.Run("switch --mirror a --check"), res.Mirrors[0].Next.Command)
	for _, m := range res.Mirrors[2:] {
		require.Equal(t, "So it is", m.Text, m.Name)
	}
}
