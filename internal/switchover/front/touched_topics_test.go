package front

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

func TestW36OnlyAWatchOfAllThatTimeCounts(t *testing.T) {
	free := sites.Decision{}
	armed := sites.Decision{Step: epoch.SwitchArmed, Seq: 1}
	fenced := sites.Decision{Step: epoch.SwitchFenced, Seq: 2}
	for name, row := range map[string]struct {
		courses []sites.Decision
		counts  bool
	}{
		"all states":              {[]sites.Decision{free, armed, fenced}, true},
		"a start while armed":     {[]sites.Decision{{Shut: sites.Unread}, {WithoutLedger: true}, armed, fenced}, false},
		"a missed state":          {[]sites.Decision{free, fenced}, false},
		"an interruption":         {[]sites.Decision{free, armed, {Shut: sites.Unread}, armed, fenced}, false},
		"another attempt's fence": {[]sites.Decision{free, armed, {Step: epoch.SwitchFenced, Seq: 4}}, false},
	} {
		var w writeTracker
		var last *ledger.Touched
		running := 0
		for _, c := range row.courses {
			last = w.update(c, func(epoch.Side) func() ledger.Touched {
				running++
				return func() ledger.Touched { running--; return ledger.Touched{} }
			})
		}
		require.Equal(t, row.counts, last != nil, name)
		require.Zero(t, running, name)
	}
}
