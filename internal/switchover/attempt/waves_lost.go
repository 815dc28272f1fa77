package attempt

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// loseWaves begins the attempts that a switch from a lost source takes along: those of the whole mirror and all its waves.
func (a *attempt) loseWaves(ctx context.Context) {
	sel := a.m.Waves
	if !a.req.Lost || a.req.along || len(sel.Waves()) == 0 {
		return
	}
	names := slices.DeleteFunc(append(sel.Waves(), sel.Mirror()), func(name string) bool {
		return name == a.m.Mirror || !a.other.claims(name)
	})
	a.waves = make([]*switchover.Report, len(names))
	var beginning sync.WaitGroup
	defer beginning.Wait()
	for i, name := range names {
		beginning.Go(func() {
			r := a.req
			r.Mirror = name
			r.along = true
			var err error
			a.waves[i], err = a.s.begin(ctx, r)
			if err != nil {
				a.waves[i] = &switchover.Report{
					Mirror:   name,
					Outcome:  switchover.Refused,
					Why:      err.Error(),
					Commands: problem.CommandsOf(err),
				}
			}
		})
	}
}

// awaitWaves waits for the outcomes of those attempts.
func (a *attempt) awaitWaves(ctx context.Context) {
	for i := range a.waves {
		for a.waves[i].Outcome == switchover.Running && backoff.Sleep(ctx, switchover.QuickPause) {
			if now, err := a.s.report(a.waves[i].Mirror); err == nil {
				a.waves[i] = now
			}
		}
	}
}

// withWaves adds them to the attempt's own report. If one has failed, the report is about that.
func (a *attempt) withWaves(r switchover.Report) switchover.Report {
	for _, w := range a.waves {
		r.Commands.Add(w.Commands...)
		if w.Outcome != switchover.Switched {
			r.Mirror = w.Mirror
			r.Outcome = switchover.GivenUp
			r.Why = "not every wave has failed over, so run the command again: " + w.Why
			continue
		}
		if w.PauseMillis > 0 { // otherwise they were here before
			if r.ZeroLossText == "" { // it is about all waves, so it stands once
				r.ZeroLoss = w.ZeroLoss
				r.ZeroLossText = w.ZeroLossText
				r.Data = strings.TrimSpace(w.ZeroLossText + " " + r.Data)
			}
			data := strings.Join(strings.Fields(strings.Replace(w.Data, w.ZeroLossText, "", 1)), " ")
			r.Data = strings.TrimSpace(fmt.Sprintf("%s The clients of %s have moved too: %s", r.Data, w.Mirror, data))
		}
		r.Warnings = slices.Concat(r.Warnings, slices.DeleteFunc(slices.Clone(w.Warnings), func(text string) bool {
			return slices.Contains(r.Warnings, text)
		}))
	}
	if left := a.formerWaves(); len(left) > 0 && r.Outcome == switchover.Switched {
		r.Warnings = append(slices.Clip(r.Warnings),
			"wave "+switchover.Some(left)+" has left the file, but not the ledger, so its topics and groups have not failed over: "+
				"put it back into the file, reload, and run the command again")
	}
	return r
}

// formerWaves returns the waves that a switch from a lost source leaves behind, because they were removed from the configuration and no
// instance runs them any more. The report warns of them.
func (a *attempt) formerWaves() []string {
	if !a.req.Lost || a.req.along {
		return nil
	}
	view := a.s.View
	// Switched lists the mirrors and waves that have had a front or a switch. Whole gives a wave's mirror, or else the name itself.
	return slices.DeleteFunc(view.SwitchedMirrors(), func(name string) bool {
		whole := wavenote.Whole(view, name)
		switch {
		case whole == name || whole != wavenote.Whole(view, a.m.Mirror):
			return true // Drop it, because it is no wave of this mirror.
		case a.m.Waves.Has(name):
			return true // Drop it, because the configuration still has it, so it fails over too.
		}
		return view.ClientLocation(name).OnThisCluster // Drop it if its clients are on the destination already.
	})
}

// awaitLostInputs waits a while for the siblings, the other mirrors and waves of the same source, that fail over at the same time. This
// mirror's consumers may read their topics. A consumer whose position is beyond the end of a copy would reset its offset if it came before
// that partition's failover. Afterwards it is told where the log was cut.
func (s *leader) awaitLostInputs(ctx context.Context, m *switchover.Mirror, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	view := s.View
	siblings := s.Siblings(m.Mirror)
	underWay := func(p *ledger.Partition) bool {
		return p.Record.Begun() && !p.Stopped() && p.Record.State != epoch.StateFailed
	}
	view.Until(ctx, func() bool {
		return !slices.ContainsFunc(siblings, func(name string) bool {
			st := s.State(name)

			// A switch from a lost source also fails over each wave of the mirror that is still there, even if the wave's own switch has
			// not begun yet. st.Lost says that the sibling's has.
			takenAlong := m.Waves.Has(name) && st.Side == epoch.SideSource
			failsOver := st.Lost || takenAlong
			return failsOver && slices.ContainsFunc(s.Partitions(name), underWay)
		})
	})
}
