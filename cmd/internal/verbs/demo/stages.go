package demo

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// stepTimeout ends a step of the demo that is stuck. It is long enough for a very busy machine.
const stepTimeout = 2 * time.Minute

// stage is one of the scripted parts of the demo, such as pausing the mirror or switching the clients. It has a title and a command to
// display, and a function that runs the stage. The function returns a sentence about the result.
type stage struct {
	title, command string
	endsAt         float64 // when the stage ends, as a fraction of the demo's duration
	run            func(ctx, pace context.Context) (string, error)
}

func (d *demo) stages() []stage {
	return []stage{
		{"Clients work on the primary. The mirror is paused.", "pause --all", 0.13, d.fallBehind},
		{"The standby catches up.", "resume --all", 0.27, d.catchUp},
		{"The running clients move to the standby.", "switch --to standby", 0.45, func(ctx, _ context.Context) (string, error) {
			return d.switchTo(ctx, standby, false)
		}},
		{"They move back, with all that they wrote there.", "switch --to primary", 0.62, func(ctx, _ context.Context) (string, error) {
			return d.switchTo(ctx, primary, false)
		}},
		{"With zero_loss and lag, the primary dies.", "switch --to standby --lost", 0.95, d.failOver},
	}
}

// runStages runs the stages in order, and then verifies the records. If its context is cancelled, runStages skips the remaining stages. It
// doesn't interrupt the current stage, because the records can be counted only after a complete stage.
func (d *demo) runStages(pace context.Context) error {
	step := func(do func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(pace), stepTimeout)
		defer cancel()
		return do(ctx)
	}
	for i, a := range d.stages() {
		d.updateState(func(s *displayState) { s.Stages[i].Begun = true })
		if err := step(func(ctx context.Context) error {
			result, err := a.run(ctx, pace)
			d.updateState(func(s *displayState) { s.Stages[i].Result = result })
			return err
		}); err != nil {
			return fmt.Errorf("act %d of the demo: %w", i+1, err)
		}
		if !d.sleepUntil(pace, a.endsAt) {
			break
		}
	}
	return step(func(ctx context.Context) error {
		if err := errors.Join(d.clients.finish(ctx), d.verifyRecords(ctx)); err != nil {
			return fmt.Errorf("the demo's last count: %w", err)
		}
		d.updateState(func(s *displayState) {
			s.Seconds = int(time.Since(d.began).Seconds())
			s.FinalResult = "Equal: offset, leader epoch, timestamp, key, value and headers of every record."
		})
		return nil
	})
}

func (d *demo) command(ctx context.Context, verb control.Verb) error {
	return retry(ctx, func() error {
		var r control.Result
		err := d.installation.api.Post(ctx, "/v1/commands", control.Request{
			Verb:       verb,
			Selection:  control.Selection{All: true},
			WaitMillis: 1000,
			By:         "the demo",
		}, &r)
		if err == nil && (!r.Done || len(r.Partitions) < partitions) {
			return fmt.Errorf("the %s is not done", verb)
		}
		return err
	})
}

func (d *demo) fallBehind(ctx, pace context.Context) (string, error) {
	if err := d.command(ctx, control.Pause); err != nil {
		return "", err
	}
	d.updateState(func(s *displayState) { s.Paused = true })
	d.sleepUntil(pace, 0.11)
	var s displayState
	if err := retry(ctx, func() error {
		s = d.snapshot()
		if s.Written == 0 || s.Ends[standby] < 0 || s.Ends[primary] <= s.Ends[standby] {
			return errors.New("the primary does not get ahead")
		}
		return nil
	}); err != nil {
		return "", err
	}
	return fmt.Sprintf("The copy of %s-0 has fallen %s offsets behind.", topic, formatNumber(s.Ends[primary]-s.Ends[standby])), nil
}

// catchUp resumes the mirror, and waits until the copy equals the records that were read directly from the primary's brokers.
func (d *demo) catchUp(ctx, _ context.Context) (string, error) {
	want, err := readAll(ctx, seedOpts(d.installation.clusters[primary].ListenAddrs()[0]))
	if err != nil {
		return "", err
	}
	began := time.Now()
	if err := d.command(ctx, control.Resume); err != nil {
		return "", err
	}
	d.updateState(func(s *displayState) { s.Paused = false })
	if err := retry(ctx, func() error {
		got, err := readAll(ctx, d.installation.clientOpts[standby])
		for p := range want {
			err = errors.Join(err, compareRecords(want[p], trimToEndOf(got[p], want[p])))
		}
		return err
	}); err != nil {
		return "", fmt.Errorf("the copy differs from the primary: %w", err)
	}
	return fmt.Sprintf("After %.1f s, all %s records are there, at the primary's offsets.",
		time.Since(began).Seconds(), formatNumber(len(slices.Concat(want[:]...)))), d.verifyRecords(ctx)
}

func (d *demo) failOver(ctx, pace context.Context) (string, error) {
	if err := d.installation.enableZeroLoss(ctx); err != nil {
		return "", err
	}
	// After the switch back to the primary, the mirror may not have started again yet. Wait until the standby is ready before the primary
	// is killed.
	if err := d.awaitSwitchReady(ctx, switchover.Request{To: clusterName(standby), MaxPauseMillis: maxPause.Milliseconds()}); err != nil {
		return "", err
	}
	d.installation.delayPrimaryFetches(ctx)
	d.installation.killPrimary()
	d.updateState(func(s *displayState) {
		s.PrimaryDead = true
		s.Lost = -1
		s.Doubled = -1
	})
	d.sleepUntil(pace, 0.80)
	return d.switchTo(ctx, standby, true)
}

// maxPause is how long a switch may make the clients wait. It is long enough for a busy machine.
const maxPause = 30 * time.Second

func (d *demo) awaitSwitchReady(ctx context.Context, r switchover.Request) error {
	return retry(ctx, func() error {
		var c switchover.Check
		query := url.Values{"to": {r.To}, "source_lost": {fmt.Sprint(r.SourceLost)}, "max_pause_ms": {fmt.Sprint(r.MaxPauseMillis)}}
		err := d.installation.api.Get(ctx, switchover.PathCheck, query, &c)
		if err == nil && !c.Ready {
			return errors.New(c.Verdict)
		}
		return err
	})
}

// switchTo switches the clients to a cluster. It returns a sentence with the offsets at which the consumer moved from one cluster to the
// other.
func (d *demo) switchTo(ctx context.Context, to int, lost bool) (string, error) {
	r := switchover.Request{To: clusterName(to), SourceLost: lost, By: "the demo", MaxPauseMillis: maxPause.Milliseconds()}
	if err := d.awaitSwitchReady(ctx, r); err != nil {
		return "", err
	}
	before := d.clients.consumedRecords(0)
	again := d.snapshot().ReadTwice
	d.clients.takeMaxAckWait()
	var report switchover.Report
	if err := retry(ctx, func() (err error) {
		if report.Outcome == switchover.Running {
			err = d.installation.api.Get(ctx, switchover.PathSwitch, url.Values{"to": {r.To}}, &report)
		} else {
			err = d.installation.api.Post(ctx, switchover.PathSwitch, r, &report)
		}
		if err == nil && report.Outcome != switchover.Switched {
			return fmt.Errorf("the switch is %s: %s%s", report.Outcome, report.Why, report.CurrentStep)
		}
		return err
	}); err != nil {
		return "", err
	}
	d.updateState(func(s *displayState) { s.InUse = to })

	// Each switch raises the leader epoch, so the first record with a higher epoch is the first that was written on the new cluster.
	var last, next *kgo.Record
	if err := retry(ctx, func() error {
		seen := d.clients.consumedRecords(0)
		i := slices.IndexFunc(seen, func(r *kgo.Record) bool { return r.LeaderEpoch > before[len(before)-1].LeaderEpoch })
		if i < 1 {
			return errors.New("the consumer reads nothing new")
		}
		last, next = seen[i-1], seen[i]
		return nil
	}); err != nil {
		return "", err
	}
	if err := d.verifyRecords(ctx); err != nil {
		return "", err
	}
	s := d.snapshot()
	if !lost && s.ReadTwice > again {
		return "", fmt.Errorf("the consumer has read %s records twice at a planned switch", formatNumber(s.ReadTwice-again))
	}
	return fmt.Sprintf("Offsets go on from %s to %s. Lost %s, doubled %s, waited %.1f s.",
		formatNumber(last.Offset), formatNumber(next.Offset), formatNumber(s.Lost),
		formatNumber(s.Doubled), d.clients.takeMaxAckWait().Seconds()), nil
}
