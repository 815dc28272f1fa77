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

// beginLostWaves extends a switch with --lost to the whole mirror and all its waves, because they must move together. It begins a separate
// switch for each of them, except for the one that is already being switched.
func (a *attempt) beginLostWaves(ctx context.Context) {
	sel := a.m.Waves
	if !a.req.Lost || a.req.triggeredByWave || len(sel.Waves()) == 0 {
		return
	}
	names := slices.DeleteFunc(append(sel.Waves(), sel.Mirror()), func(name string) bool {
		return name == a.m.Mirror || !a.other.needsLostSwitch(name)
	})
	a.waveReports = make([]*switchover.Report, len(names))
	var beginning sync.WaitGroup
	defer beginning.Wait()
	for i, name := range names {
		beginning.Go(func() {
			r := a.req
			r.Mirror = name
			r.triggeredByWave = true
			var err error
			a.waveReports[i], err = a.s.begin(ctx, r)
			if err != nil {
				a.waveReports[i] = &switchover.Report{
					Mirror:   name,
					Outcome:  switchover.Refused,
					Why:      err.Error(),
					Commands: problem.CommandsOf(err),
				}
			}
		})
	}
}

// awaitWaves waits until the attempts that beginLostWaves has begun have ended.
func (a *attempt) awaitWaves(ctx context.Context) {
	for i := range a.waveReports {
		for a.waveReports[i].Outcome == switchover.Running && backoff.Sleep(ctx, switchover.QuickPause) {
			if now, err := a.s.report(a.waveReports[i].Mirror); err == nil {
				a.waveReports[i] = now
			}
		}
	}
}

// withWaves adds the reports of the other waves to r, the attempt's own report. If a wave's switch has failed, the result reports that
// failure.
func (a *attempt) withWaves(r switchover.Report) switchover.Report {
	for _, w := range a.waveReports {
		r.Commands.Add(w.Commands...)
		if w.Outcome != switchover.Switched {
			r.Mirror = w.Mirror
			r.Outcome = switchover.GivenUp
			r.Why = "not every wave has failed over, so run the command again: " + w.Why
			continue
		}
		if w.PauseMillis > 0 {
			// PauseMillis is 0 if the wave's switch made no client wait. The wave's clients were then on this cluster already, and the
			// report doesn't mention a move.
			if r.ZeroLossText == "" { // this text covers all waves, so it is included only once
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
			"wave "+switchover.FirstFew(left)+" has left the file, but not the ledger, so its topics and groups have not failed over: "+
				"put it back into the file, reload, and run the command again")
	}
	return r
}

// formerWaves returns the waves that a switch from a lost source doesn't move, because they were removed from the configuration and no
// instance runs them any more. The report warns of these waves.
func (a *attempt) formerWaves() []string {
	if !a.req.Lost || a.req.triggeredByWave {
		return nil
	}
	view := a.s.View
	// SwitchedMirrors lists the mirrors and waves that have had a front or a switch. MirrorOf returns the mirror of a wave, and returns any
	// other name unchanged.
	return slices.DeleteFunc(view.SwitchedMirrors(), func(name string) bool {
		whole := wavenote.MirrorOf(view, name)
		switch {
		case whole == name || whole != wavenote.MirrorOf(view, a.m.Mirror):
			return true // Omit the name, because it is not a wave of this mirror.
		case a.m.Waves.Has(name):
			return true // Omit the wave, because it is still configured and so fails over too.
		}
		return view.ClientLocation(name).OnThisCluster // Omit the wave if its clients are already on the destination.
	})
}

// awaitLostInputs waits until the other mirrors and waves of a lost source have failed over, but no longer than limit. The consumers that
// this switch moves may read topics of those mirrors.
//
// Such a consumer may have read records that were never copied, so that its position is beyond the copy's end. If it fetched before the
// partition's failover, it would reset its offset. After the failover, it instead learns at which offset the log was truncated.
func (s *switchLeader) awaitLostInputs(ctx context.Context, m *switchover.Mirror, limit time.Duration) {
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

			// A switch from a lost source also fails over each of the mirror's waves whose clients are still on the source. So wait for
			// such a wave even if its own switch has not begun yet. st.Lost is true once the wave's switch has begun.
			takenAlong := m.Waves.Has(name) && st.Side == epoch.SideSource
			failsOver := st.Lost || takenAlong
			return failsOver && slices.ContainsFunc(s.Partitions(name), underWay)
		})
	})
}
