package monitor

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Wave is one wave's row in the status overview. It shows which cluster the wave's clients use, what a failover would lose, and whether the
// wave can switch. The clients that belong to no wave have a row too, under the mirror's name.
type Wave struct {
	Name   string `json:"name"`
	Mirror string `json:"mirror"`
	// On is the cluster that the wave's clients use, and To is the other cluster. Clusters without names are called "source" and
	// "destination". Both fields are absent while the cluster in use is unknown.
	On    string `json:"on,omitempty"`
	To    string `json:"to,omitempty"`
	Moved bool   `json:"moved"` // the wave's clients use the second cluster
	// Copy says whether the wave's topics are being copied. Only then do LossSeconds and LossRecords apply. Both figures come from the
	// verdict, and are -1 if unknown.
	Copy        CopyState `json:"copy"`
	LossSeconds float64   `json:"loss_seconds"`
	LossRecords int64     `json:"loss_records"`
	AtLeast     bool      `json:"at_least"`
	// CanMove is the result of the newest check of a planned switch. Why is the first obstacle that the check found.
	CanMove YesNo  `json:"can_move"`
	Why     string `json:"why,omitempty"`
	// Unknowns is set only if CanMove is Yes. It lists what the check of the switch could not find out. Each entry completes the sentence
	// "it is not known".
	Unknowns []string        `json:"unknowns,omitempty"`
	Refused  []waves.Refusal `json:"refused"` // the newest first
}

// CopyState says whether a wave's topics are being mirrored, are no longer mirrored, or don't exist. The status overview shows it in the
// wave's row.
type CopyState string

// These are the values of CopyState.
const (
	Copied    CopyState = "copied"
	NotCopied CopyState = "not_copied" // the topics have failed over, and nothing mirrors them back
	NoTopics  CopyState = "no_topics"  // the wave's clients only read
)

// YesNo is a three-valued result: yes, no or unknown. The status overview uses it to show whether a wave can switch.
type YesNo string

// These are the values of YesNo.
const (
	Yes      YesNo = "yes"
	No       YesNo = "no"
	NotKnown YesNo = "unknown"
)

// maxCheckAge is how long a wave's row in the overview shows the result of the last check for a planned switch. Each instance repeats the
// check in the background, so a status request doesn't have to run a check.
const maxCheckAge = time.Minute

// wavesAndMirrors lists each mirror that has waves, preceded by its waves. The waves are in the order of the configuration file.
func wavesAndMirrors(declared []control.Mirror) (all []control.Mirror) {
	for _, parent := range declared {
		own := slices.DeleteFunc(slices.Clone(declared), func(d control.Mirror) bool {
			return d.Parent != parent.Name || d.Name == parent.Name
		})
		if len(own) > 0 {
			all = append(append(all, own...), parent)
		}
	}
	return all
}

// addWaves adds a row for each wave to the overview. The overview's texts must already use the clusters' configured names.
func (m *Monitor) addWaves(o *Overview) {
	refused := m.refusals(o.Verdict.At)
	unread := slices.ContainsFunc(o.Verdict.Troubles, func(t problem.Problem) bool { return t.Kind == verdict.KindLedger })
	for _, d := range wavesAndMirrors(m.o.Control.DeclaredMirrors()) {
		if wavenote.Deleted(m.o.View, d.Parent) {
			o.Switches = slices.DeleteFunc(o.Switches, func(c switchover.Check) bool { return c.Mirror == d.Name && d.Name != d.Parent })
			continue
		}
		w := Wave{Name: d.Name, Mirror: d.Parent, Copy: Copied, LossSeconds: -1, LossRecords: -1, CanMove: NotKnown}
		w.Refused = append([]waves.Refusal{}, slices.DeleteFunc(slices.Clone(refused), func(r waves.Refusal) bool {
			return r.Wave != d.Name
		})...)
		switch s := o.Clusters; {
		case s != nil && !s.Disputed:
			w.setClusters([2]string{s.Clusters[0].Name, s.Clusters[1].Name}, s.ClusterOf(d.Name) == s.Clusters[1].Name)
		case s == nil && !unread:
			w.setClusters([2]string{
				cmp.Or(m.o.Direction().From, "source"), cmp.Or(m.o.Direction().To, "destination"),
			}, m.o.View.ClientLocation(m.switchNameOf(d)).OnThisCluster)
		}
		if i := slices.IndexFunc(o.Verdict.Mirrors, func(x verdict.Mirror) bool { return x.Name == d.Name }); i >= 0 {
			w.setLoss(&o.Verdict.Mirrors[i])
		} else if !unread {
			w.Copy = NoTopics
		}
		if unread || o.Verdict.State == verdict.SourceGone {
			// A switch of any wave needs both clusters. So withdraw this wave's "Ready to switch: yes", no matter which wave has found a
			// cluster unreachable.
			withdrawStaleYes(o.Switches, &verdict.Mirror{Name: d.Name, Verdict: verdict.Verdict{State: verdict.Unknown}}, nil)
		}
		if i := slices.IndexFunc(o.Switches, func(c switchover.Check) bool { return c.Mirror == d.Name }); i >= 0 {
			w.setCanMove(&o.Switches[i], o.Verdict.At)
		}
		o.Waves = append(o.Waves, w)
	}
}

// switchNameOf returns the name under which the ledger stores a wave's switch state. That state says which cluster the wave's clients use.
// Normally the name is the wave's. But a newly configured wave shares its mirror's state until Lockstep has registered the wave in the
// ledger.
func (m *Monitor) switchNameOf(d control.Mirror) string {
	if wavenote.MirrorOf(m.o.View, d.Name) == d.Name {
		return d.Parent
	}
	return d.Name
}

func (w *Wave) setClusters(clusters [2]string, moved bool) {
	w.On = clusters[0]
	w.To = clusters[1]
	w.Moved = moved
	if moved {
		w.On, w.To = w.To, w.On
	}
}

func (w *Wave) setLoss(v *verdict.Mirror) {
	if v.State == verdict.FailedOver {
		w.Copy = NotCopied
		return
	}
	w.LossSeconds = v.LossSeconds
	w.LossRecords = v.LossRecords
	w.AtLeast = v.AtLeast
}

func (w *Wave) setCanMove(c *switchover.Check, now time.Time) {
	switch g := switchover.Obstacle(c.Gates, false); {
	case now.Sub(c.At) > maxCheckAge:
	case g != nil:
		w.CanMove = No
		w.Why = g.Text
	case c.Ready && w.To != "":
		w.CanMove = Yes
		for _, unknown := range switchover.Unknowns(c.Gates) {
			w.Unknowns = append(w.Unknowns, c.Wording().Text(unknown))
		}
	}
}
