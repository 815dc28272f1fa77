package sites

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func TestWording(t *testing.T) {
	w := Direction{From: "fra", To: "source-2"}.Wording()
	named := problem.Commands{
		problem.Run("switch --mirror dc1 --source-lost"), problem.Run("switch --mirror dc1 --check --back"),
		problem.Run("ledger rebuild"), problem.Run("status"),
	}
	for text, want := range map[string]string{
		"The source's ends are not on the destination.":          "Cluster fra's ends are not on cluster source-2.",
		"Source unreachable for 3 s; destination takes no write": "Cluster fra unreachable for 3 s; cluster source-2 takes no write",
		`topic source, group "the source", the source.tls key`:   `topic source, group "the source", the source.tls key`,
		"correct source.bootstrap":                               "correct cluster fra's bootstrap",
		"the sources, and the source-events":                     "the sources, and the source-events",
		"run `lockstep switch --mirror dc1 --source-lost`":       "run `lockstep switch --to source-2 --lost`",
		"run `lockstep switch --mirror dc1 --check --back`":      "run `lockstep switch --to fra --check`",
		"`lockstep ledger rebuild`, `lockstep status`":           "`lockstep ledger rebuild --cluster source-2`, `lockstep status`",
	} {
		require.Equal(t, want, w.Text(text, named...))
		require.Equal(t, want, w.Text(want, w.Commands(named)...), "an instance and the command line both word it")
		require.Equal(t, text, Direction{}.Wording().Text(text, named...))
	}
	require.Equal(t, "x.sh --bootstrap-server FRA-BROKER:9092 abort",
		w.Command(problem.Tool("x.sh --bootstrap-server SOURCE:9092 abort")).String())
}
