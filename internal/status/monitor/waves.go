package monitor

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Wave is one line about a move in waves. The clients that no wave names have a line too, under the mirror's own name.
type Wave struct {
	Name   string `json:"name"`
	Mirror string `json:"mirror"`
	// On is the cluster that has its clients, and To the other one. Without names they are "source" and "destination". Both are
	// absent while that is not known.
	On    string `json:"on,omitempty"`
	To    string `json:"to,omitempty"`
	Moved bool   `json:"moved"` // it is on the second cluster
	// Copy says whether the two figures apply. They are those of the verdict, and -1 if they are unknown.
	Copy        Copy    `json:"copy"`
	LossSeconds float64 `json:"loss_seconds"`
	LossRecords int64   `json:"loss_records"`
	AtLeast     bool    `json:"at_least"`
	// CanMove is what the newest check of a planned switch has found, and Why is its first obstacle.
	CanMove Answer `json:"can_move"`
	Why     string `json:"why,omitempty"`
	// Unknowns go with a yes. Each ends the sentence "it is not known".
	Unknowns []string        `json:"unknowns,omitempty"`
	Refused  []waves.Refusal `json:"refused"` // the newest first
}

// Copy says what becomes of a wave's topics.
type Copy string

// These are the values of Copy.
const (
	Copied    Copy = "copied"
	NotCopied Copy = "not_copied" // they have moved, and nothing mirrors them back
	NoTopics  Copy = "no_topics"  // its clients only read
)

// Answer is a yes or a no, unless nobody knows.
type Answer string

// These are the answers.
const (
	Yes      Answer = "yes"
	No       Answer = "no"
	NotKnown Answer = "unknown"
)

// checkLife is how long a check speaks for a wave. Each instance repeats it in the background, so a look costs none.
const checkLife = time.Minute

// parts returns the waves of each mirror that has any in the order of the file, and then that mirror.
func parts(declared []control.Mirror) (all []control.Mirror) {
	for _, whole := range declared {
		own := slices.DeleteFunc(slices.Clone(declared), func(d control.Mirror) bool {
			return d.Whole != whole.Name || d.Name == whole.Name
		})
		if len(own) > 0 {
			all = append(append(all, own...), whole)
		}
	}
	return all
}

// addWaves completes an overview that is in the clusters' names.
func (m *Monitor) addWaves(o *Overview) {
	refused := m.refusals(o.Verdict.At)
	unread := slices.ContainsFunc(o.Verdict.Troubles, func(t verdict.Trouble) bool { return t.Kind == verdict.KindLedger })
	for _, d := range parts(m.o.Control.Declared()) {
		if wavenote.Deleted(m.o.View, d.Whole) {
			o.Switches = slices.DeleteFunc(o.Switches, func(c switchover.Check) bool { return c.Mirror == d.Name && d.Name != d.Whole })
			continue
		}
		w := Wave{Name: d.Name, Mirror: d.Whole, Copy: Copied, LossSeconds: -1, LossRecords: -1, CanMove: NotKnown}
		w.Refused = append([]waves.Refusal{}, slices.DeleteFunc(slices.Clone(refused), func(r waves.Refusal) bool {
			return r.Wave != d.Name
		})...)
		switch s := o.Clusters; {
		case s != nil && !s.Disputed:
			w.place([2]string{s.Clusters[0].Name, s.Clusters[1].Name}, s.ClusterOf(d.Name) == s.Clusters[1].Name)
		case s == nil && !unread:
			w.place([2]string{cmp.Or(m.o.Way().From, "source"), cmp.Or(m.o.Way().To, "destination")}, m.o.View.ClientLocation(m.standsFor(d)).OnThisCluster)
		}
		if i := slices.IndexFunc(o.Verdict.Mirrors, func(x verdict.Mirror) bool { return x.Name == d.Name }); i >= 0 {
			w.measure(&o.Verdict.Mirrors[i])
		} else if !unread {
			w.Copy = NoTopics
		}
		if unread || o.Verdict.State == verdict.SourceGone { // every wave needs both clusters, whichever has noticed the silence
			withdraw(o.Switches, &verdict.Mirror{Name: d.Name, Verdict: verdict.Verdict{State: verdict.Unknown}}, nil)
		}
		if i := slices.IndexFunc(o.Switches, func(c switchover.Check) bool { return c.Mirror == d.Name }); i >= 0 {
			w.judge(&o.Switches[i], o.Verdict.At)
		}
		o.Waves = append(o.Waves, w)
	}
}

// standsFor returns the name of the switch that says where a wave is. Until it is cut out, that is its mirror's.
func (m *Monitor) standsFor(d control.Mirror) string {
	if wavenote.Whole(m.o.View, d.Name) == d.Name {
		return d.Whole
	}
	return d.Name
}

func (w *Wave) place(clusters [2]string, moved bool) {
	w.On = clusters[0]
	w.To = clusters[1]
	w.Moved = moved
	if moved {
		w.On, w.To = w.To, w.On
	}
}

func (w *Wave) measure(v *verdict.Mirror) {
	if v.State == verdict.FailedOver {
		w.Copy = NotCopied
		return
	}
	w.LossSeconds = v.LossSeconds
	w.LossRecords = v.LossRecords
	w.AtLeast = v.AtLeast
}

func (w *Wave) judge(c *switchover.Check, now time.Time) {
	switch g := switchover.Obstacle(c.Gates, false); {
	case now.Sub(c.At) > checkLife:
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
