package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/leaving"
	"github.com/lockstep-kafka/lockstep/internal/config"
)

// The stories of detach stand here to play in virtual time, because they need the command line.
func leave(t *testing.T, story func(testing.TB, leaving.Env)) {
	t.Parallel()
	leaving.InWorld(t, Execute, story)
}

func TestSameOffsets(t *testing.T) { leave(t, leaving.SameOffsets) }

func TestAFillIsInterrupted(t *testing.T) { leave(t, leaving.AFillIsInterrupted) }

func TestVerbsSayThatAFillIsUnderWay(t *testing.T) { leave(t, leaving.AFillIsUnderWay) }

func TestDeletedRecordsStayDeleted(t *testing.T) { leave(t, leaving.DeletedRecords) }

func TestFillerIsNobodysRecords(t *testing.T) { leave(t, leaving.FillerIsBack) }

func TestH26LagDoesNotCountTheJump(t *testing.T) { leave(t, leaving.LagAfterTheJump) }

func TestGroupsWithMetadataWaitForTheLevel(t *testing.T) { leave(t, leaving.MetadataWithSameOffsets) }

func TestGroupsWithMetadataWaitAfterATranslation(t *testing.T) {
	leave(t, leaving.MetadataInATranslation)
}

func TestARewriteRestoresBothPolicies(t *testing.T) { leave(t, leaving.BothPolicies) }

func TestRecopyBringsTheOffsetsBack(t *testing.T) { leave(t, leaving.OffsetsComeBack) }

func TestDetachSaysThatSwappedLoginsEnd(t *testing.T) {
	parse := func(rest string) *config.Config {
		c, err := config.Parse([]byte("users_file: users.yaml\nlisteners: [{address: 127.0.0.1:19092, broker_ports: 19100-19149}]\n" +
			"clusters:\n  - {name: a, bootstrap: ['a:1'], client_logins: swap}\n" + rest))
		require.NoError(t, err)
		return c
	}
	pair := parse("  - {name: b, bootstrap: ['b:1']}\nmirrors: [{name: dc1, topics: {include: [t]}}]\n")
	for c, swaps := range map[*config.Config]bool{parse(""): true, pair.MirroringInto(0): true, pair.MirroringInto(1): false} {
		for _, d := range []detachFlags{{}, {check: true}, {asJSON: true}, {undo: true}} {
			var out strings.Builder
			cmd := detachCommand()
			cmd.SetOut(&out)
			d.swapsLogins = swapsAtDestination(c)
			require.NoError(t, d.print(cmd, nil, true))
			require.Equal(t, swaps && !d.undo, strings.Contains(out.String(), "logins work only through Lockstep"), out.String())
		}
	}
}
