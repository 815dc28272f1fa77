package front

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

func TestW36OnlyAWatchOfAllThatTimeCounts(t *testing.T) {
	free := sites.Course{}
	armed := sites.Course{Step: epoch.SwitchArmed, Seq: 1}
	fenced := sites.Course{Step: epoch.SwitchFenced, Seq: 2}
	for name, row := range map[string]struct {
		courses []sites.Course
		counts  bool
	}{
		"all states":              {[]sites.Course{free, armed, fenced}, true},
		"a start while armed":     {[]sites.Course{{Shut: sites.Unread}, {Vouched: true}, armed, fenced}, false},
		"a missed state":          {[]sites.Course{free, fenced}, false},
		"an interruption":         {[]sites.Course{free, armed, {Shut: sites.Unread}, armed, fenced}, false},
		"another attempt's fence": {[]sites.Course{free, armed, {Step: epoch.SwitchFenced, Seq: 4}}, false},
	} {
		var w watch
		var last *ledger.Touched
		running := 0
		for _, c := range row.courses {
			last = w.follow(c, func(epoch.Side) func() ledger.Touched {
				running++
				return func() ledger.Touched { running--; return ledger.Touched{} }
			})
		}
		require.Equal(t, row.counts, last != nil, name)
		require.Zero(t, running, name)
	}
}
