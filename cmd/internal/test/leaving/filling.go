package leaving

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// AFillIsUnderWay tests what the verdict, verify and describe report about a topic that is being filled.
func AFillIsUnderWay(t testing.TB, on Env) {
	const filled, other = "slow-filled", "slow-other"
	on.Mirror = []string{"max_bytes_per_second: 1KiB"} // so that the fill outlasts the test
	ctx, s, _ := newFilledMigration(t, on, "slow-.*", 1)
	s.createAt(ctx, filled, 1, 1_000_000)
	require.NoError(t, content.CreateTopic(ctx, s.source, other, 1, nil))
	s.l.Launch()
	s.l.WaitState(ctx, other, 1, "MIRRORING")
	s.awaitTrouble(ctx, verdict.KindFill, "offsets to go")

	said, code := s.l.CLI(ctx, "verify", "--wide")
	require.Equal(t, 2, code)
	require.Regexp(t, filled+`.*not compared.*same_offsets is still filling`, said)
	require.Regexp(t, other+`.*equal`, said)
	said, _ = s.l.CLI(ctx, "describe", "--topic", filled)
	require.Contains(t, said, "being filled for same_offsets")
}
