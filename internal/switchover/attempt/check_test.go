package attempt

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

func TestOnlyAMeasuredBacklogOutlastsThePause(t *testing.T) {
	s := newService("", &switchover.ClusterPart{View: ledger.NewView(ledger.ViewOptions{})}, nil).leaders[sites.Second]
	source, err := kgo.NewClient() // it never connects
	require.NoError(t, err)
	defer source.Close()
	m := &switchover.Mirror{Clusters: switchover.Clusters{Source: source}}
	judge := func(maxPauseMillis int64, measures switchover.Measurements) *switchover.Check {
		return s.summariseGates(request{
			Move: switchover.Move{To: sites.Second, MaxPause: millis(maxPauseMillis)},
		}, m, ledger.Switch{}, []switchover.Gate{{Level: switchover.Warning, Text: "a quota", Remedy: "raise it", Measurements: measures}})
	}
	slow := switchover.Measurements{CatchUpMillis: 185_000, BytesPerSecond: 200_000}
	c := judge(5000, slow)
	require.Equal(t, "Ready to switch: no, because catching up takes longer than 5s (--max-pause): a quota", c.Verdict)
	require.Equal(t, "raise it, or add --max-pause 6m10s if your clients can wait that long", c.Gates[0].Remedy)
	c = judge(370_000, slow)
	require.True(t, c.Ready, "the advice works")
	require.Len(t, c.Gates, 1)

	slow.CatchUpMillis = 3_600_000
	require.Equal(t, "raise it", judge(5000, slow).Gates[0].Remedy, "so long a --max-pause would be refused")
	c = judge(5000, switchover.Measurements{CatchUpMillis: 400_000})
	require.True(t, c.Ready, "a guess refuses nothing")
	require.Contains(t, c.Gates[1].Remedy, "--max-pause 10m0s")
	rejectLongPause(c)
	require.False(t, c.Ready, "but the check promises nothing either")
	require.Equal(t, "Ready to switch: no, because the front would be shut for about 400.3 s, as estimated for 0 partitions and for the backlog, "+
		"and a switch is given up after 5s (--max-pause)", c.Verdict)
	c = judge(600_000, switchover.Measurements{CatchUpMillis: 400_000})
	rejectLongPause(c)
	require.True(t, c.Ready, "the advice works")
}

func TestAnAttemptRemembersTheLimitThatItHasLifted(t *testing.T) {
	a := &attempt{}
	a.report = switchover.Report{
		CurrentStep: "catch up",
		Check: &switchover.Check{
			Gates: []switchover.Gate{{Text: "it is at its limit", Measurements: switchover.Measurements{CatchUpMillis: 1, Limited: true}}},
		},
	}
	require.Equal(t, ". Before the switch, it is at its limit", a.backlogHint())
	a.report.CurrentStep = "groups"
	require.Empty(t, a.backlogHint())
}
