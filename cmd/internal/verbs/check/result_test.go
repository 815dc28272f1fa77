package check

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func TestCauseAndRemedyAreJoinedOnlyInTheFinding(t *testing.T) {
	k := &checker{c: &config.Config{}, nameReplacer: strings.NewReplacer("the source", "cluster east")}
	status := problem.Run("status")
	r := k.add(Fail, "dc1", "topics", "%v are missing on the source", strings.Fields("a b c d e f"))
	r.advise("ask %s about the source", status)
	require.Equal(t, problem.Problem{
		Kind:   "topics",
		Blocks: true,
		Cause:  "[a b c d e f] are missing on cluster east",
		Remedy: "ask `lockstep status` about cluster east",
		Named:  problem.Commands{status},
	}, r.Problem)
	require.Equal(t, Finding{
		Level:    Fail,
		Where:    "dc1",
		What:     "topics",
		Detail:   "[a b c d e f] are missing on cluster east: ask `lockstep status` about cluster east",
		Brief:    "[a, b, c, d, e and 1 more] are missing on cluster east: ask `lockstep status` about cluster east",
		Commands: problem.Commands{status},
	}, r.finding())
}

func TestWarningsThatWouldPreventASwitchComeFirst(t *testing.T) {
	k := &checker{c: &config.Config{}}
	k.add(OK, "dc1", "topics", "they can be read")
	k.add(Warn, "dc1", "window", "it is small").adviseWith(afterFullStop, "Raise it.")
	k.add(Warn, "dc1", "users", "one is missing").urgent = true
	var lines []string
	for _, f := range findingsOf(k.results) {
		lines = append(lines, string(f.Level)+" "+f.Detail)
	}
	require.Equal(t, []string{"warn one is missing", "ok they can be read", "warn it is small. Raise it."}, lines)
}
