package sites

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
)

func TestAFrontsCourse(t *testing.T) {
	well := Site{Ready: true, Fresh: true, Listed: true}
	stale := Site{Ready: true, Listed: true}
	used := well
	shown := well
	used.UsedLately, shown.Shown = true, true
	free := epoch.Switch{}
	armed := epoch.Switch{}.Next()
	pointed := epoch.Switch{}.Next().Next().Next().Next()
	oneWay := func(st epoch.Switch, s Site, voucher *int32) Course {
		return DecideAlone(Facts{States: States{Second: st}, Sites: [2]Site{Second: s}, Voucher: voucher})
	}
	agreed := States{First: Start()}
	agreed[Second], _ = agreed.Copy(Second, "first")
	claimed := States{agreed[First], agreed.Claim(Second, 1)}
	disputed := States{agreed.Claim(First, 1), claimed[Second].Next().Next().Next()}
	for name, c := range map[string]struct{ got, want Course }{
		"unread":                  {oneWay(free, Site{}, nil), Course{Shut: Unread}},
		"unread, but vouched for": {oneWay(free, Site{}, new(int32(7))), Course{Raise: 7, Vouched: true}},
		"vouched for by mistake":  {oneWay(pointed, Site{Ready: true}, new(int32(7))), Course{At: Second, Shut: Unlisted}},
		"free without a lease":    {oneWay(free, stale, nil), Course{By: Second}},
		"armed":                   {oneWay(armed, well, nil), Course{Step: epoch.SwitchArmed, By: Second, Seq: 1}},
		"armed without a lease":   {oneWay(armed, stale, nil), Course{Step: epoch.SwitchFenced, By: Second, Seq: 1}},
		"pointed":                 {oneWay(pointed, well, nil), Course{At: Second, By: Second, Seq: 4}},
		"agreed":                  {Decide(Facts{States: agreed, Sites: [2]Site{well, well}}), Course{Seq: 1}},
		"not listed":              {Decide(Facts{States: agreed, Sites: [2]Site{{Ready: true}, well}}), Course{Shut: Unlisted}},
		"the other site is lost":  {Decide(Facts{States: agreed, Sites: [2]Site{used, stale}}), Course{Seq: 1}},
		"back before its link":    {Decide(Facts{States: agreed, Sites: [2]Site{well, stale}}), Course{Shut: CutOff}},
		"claimed": {
			Decide(Facts{States: claimed, Sites: [2]Site{well, well}}), Course{
				Step: epoch.SwitchFenced,
				Lost: true,
				By:   Second,
				Seq:  claimed[Second].Seq,
			},
		},
		"disputed":                 {Decide(Facts{States: disputed, Sites: [2]Site{well, well}}), Course{Shut: Disputed}},
		"a dispute moves no front": {Decide(Facts{States: disputed, Sites: [2]Site{shown, used}}), Course{Seq: disputed[First].Seq}},
	} {
		require.Equal(t, c.want, c.got, name)
	}
}
