package sites

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
)

func TestAFrontsCourse(t *testing.T) {
	well := ClusterFacts{Ready: true, Fresh: true, Registered: true}
	stale := ClusterFacts{Ready: true, Registered: true}
	used := well
	shown := well
	used.UsedLately, shown.Serving = true, true
	free := epoch.Switch{}
	armed := epoch.Switch{}.Next()
	pointed := epoch.Switch{}.Next().Next().Next().Next()
	oneWay := func(st epoch.Switch, s ClusterFacts, voucher *int32) Decision {
		return DecideAlone(Facts{States: States{Second: st}, Clusters: [2]ClusterFacts{Second: s}, SourceOverride: voucher})
	}
	agreed := States{First: InitialState()}
	agreed[Second], _ = agreed.Copy(Second, "first")
	claimed := States{agreed[First], agreed.Claim(Second, 1)}
	disputed := States{agreed.Claim(First, 1), claimed[Second].Next().Next().Next()}
	for name, c := range map[string]struct{ got, want Decision }{
		"unread":                  {oneWay(free, ClusterFacts{}, nil), Decision{Shut: Unread}},
		"unread, but vouched for": {oneWay(free, ClusterFacts{}, new(int32(7))), Decision{Raise: 7, WithoutLedger: true}},
		"vouched for by mistake":  {oneWay(pointed, ClusterFacts{Ready: true}, new(int32(7))), Decision{At: Second, Shut: Unregistered}},
		"free without a lease":    {oneWay(free, stale, nil), Decision{By: Second}},
		"armed":                   {oneWay(armed, well, nil), Decision{Step: epoch.SwitchArmed, By: Second, Seq: 1}},
		"armed without a lease":   {oneWay(armed, stale, nil), Decision{Step: epoch.SwitchFenced, By: Second, Seq: 1}},
		"pointed":                 {oneWay(pointed, well, nil), Decision{At: Second, By: Second, Seq: 4}},
		"agreed":                  {Decide(Facts{States: agreed, Clusters: [2]ClusterFacts{well, well}}), Decision{Seq: 1}},
		"not listed": {
			Decide(Facts{States: agreed, Clusters: [2]ClusterFacts{{Ready: true}, well}}), Decision{Shut: Unregistered},
		},
		"the other site is lost": {Decide(Facts{States: agreed, Clusters: [2]ClusterFacts{used, stale}}), Decision{Seq: 1}},
		"back before its link":   {Decide(Facts{States: agreed, Clusters: [2]ClusterFacts{well, stale}}), Decision{Shut: CutOff}},
		"claimed": {
			Decide(Facts{States: claimed, Clusters: [2]ClusterFacts{well, well}}), Decision{
				Step: epoch.SwitchFenced,
				Lost: true,
				By:   Second,
				Seq:  claimed[Second].Seq,
			},
		},
		"disputed": {Decide(Facts{States: disputed, Clusters: [2]ClusterFacts{well, well}}), Decision{Shut: Disputed}},
		"a dispute moves no front": {
			Decide(Facts{States: disputed, Clusters: [2]ClusterFacts{shown, used}}), Decision{Seq: disputed[First].Seq},
		},
	} {
		require.Equal(t, c.want, c.got, name)
	}
}
