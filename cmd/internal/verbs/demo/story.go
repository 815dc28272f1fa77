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

// stepLimit ends a step that is stuck, however busy the machine is.
const stepLimit = 2 * time.Minute

// act is a part of the story. Its play returns a sentence with what it has measured.
type act struct {
	title, command string
	ends           float64 // as a share of the story's time
	play           func(ctx, pace context.Context) (string, error)
}

func (d *demo) acts() []act {
	return []act{
		{"Clients work on the primary. The mirror is paused.", "pause --all", 0.13, d.fallBehind},
		{"The standby catches up.", "resume --all", 0.27, d.catchUp},
		{"The running clients move to the standby.", "switch --to standby", 0.45, func(ctx, _ context.Context) (string, error) {
			return d.move(ctx, standby, false)
		}},
		{"They move back, with all that they wrote there.", "switch --to primary", 0.62, func(ctx, _ context.Context) (string, error) {
			return d.move(ctx, primary, false)
		}},
		{"With zero_loss and lag, the primary dies.", "switch --to standby --lost", 0.95, d.failOver},
	}
}

// tell plays the acts until pace ends. Their steps don't end with it, because only whole steps can be counted.
func (d *demo) tell(pace context.Context) error {
	step := func(do func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(pace), stepLimit)
		defer cancel()
		return do(ctx)
	}
	for i, a := range d.acts() {
		d.change(func(s *scene) { s.Acts[i].Begun = true })
		if err := step(func(ctx context.Context) error {
			result, err := a.play(ctx, pace)
			d.change(func(s *scene) { s.Acts[i].Result = result })
			return err
		}); err != nil {
			return fmt.Errorf("act %d of the demo: %w", i+1, err)
		}
		if !d.until(pace, a.ends) {
			break
		}
	}
	return step(func(ctx context.Context) error {
		if err := errors.Join(d.clients.finish(ctx), d.count(ctx)); err != nil {
			return fmt.Errorf("the demo's last count: %w", err)
		}
		d.change(func(s *scene) {
			s.Seconds = int(time.Since(d.began).Seconds())
			s.End = "Equal: offset, leader epoch, timestamp, key, value and headers of every record."
		})
		return nil
	})
}

func (d *demo) command(ctx context.Context, verb control.Verb) error {
	return retry(ctx, func() error {
		var r control.Result
		err := d.site.api.Post(ctx, "/v1/commands", control.Request{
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
	d.change(func(s *scene) { s.Paused = true })
	d.until(pace, 0.11)
	var s scene
	if err := retry(ctx, func() error {
		s = d.now()
		if s.Written == 0 || s.Ends[standby] < 0 || s.Ends[primary] <= s.Ends[standby] {
			return errors.New("the primary does not get ahead")
		}
		return nil
	}); err != nil {
		return "", err
	}
	return fmt.Sprintf("The copy of %s-0 has fallen %s offsets behind.", topic, digits(s.Ends[primary]-s.Ends[standby])), nil
}

// catchUp also compares the copy with the primary's bare brokers.
func (d *demo) catchUp(ctx, _ context.Context) (string, error) {
	want, err := readAll(ctx, at(d.site.clusters[primary].ListenAddrs()[0]))
	if err != nil {
		return "", err
	}
	began := time.Now()
	if err := d.command(ctx, control.Resume); err != nil {
		return "", err
	}
	d.change(func(s *scene) { s.Paused = false })
	if err := retry(ctx, func() error {
		got, err := readAll(ctx, d.site.looks[standby])
		for p := range want {
			err = errors.Join(err, equal(want[p], upTo(got[p], want[p])))
		}
		return err
	}); err != nil {
		return "", fmt.Errorf("the copy differs from the primary: %w", err)
	}
	return fmt.Sprintf("After %.1f s, all %s records are there, at the primary's offsets.",
		time.Since(began).Seconds(), digits(len(slices.Concat(want[:]...)))), d.count(ctx)
}

func (d *demo) failOver(ctx, pace context.Context) (string, error) {
	if err := d.site.protect(ctx); err != nil {
		return "", err
	}
	// Nobody would call a mirror ready that has yet to start again after the way back.
	if err := d.ready(ctx, switchover.Request{To: clusterName(standby), MaxPauseMillis: maxPause.Milliseconds()}); err != nil {
		return "", err
	}
	d.site.lagBehind(ctx)
	d.site.losePrimary()
	d.change(func(s *scene) {
		s.PrimaryDead = true
		s.Lost = -1
		s.Doubled = -1
	})
	d.until(pace, 0.80)
	return d.move(ctx, standby, true)
}

// maxPause leaves a switch time on a busy machine.
const maxPause = 30 * time.Second

func (d *demo) ready(ctx context.Context, r switchover.Request) error {
	return retry(ctx, func() error {
		var c switchover.Check
		query := url.Values{"to": {r.To}, "source_lost": {fmt.Sprint(r.SourceLost)}, "max_pause_ms": {fmt.Sprint(r.MaxPauseMillis)}}
		err := d.site.api.Get(ctx, switchover.PathCheck, query, &c)
		if err == nil && !c.Ready {
			return errors.New(c.Verdict)
		}
		return err
	})
}

// move switches, and tells at which offset the consumer has crossed from one cluster to the other.
func (d *demo) move(ctx context.Context, to int, lost bool) (string, error) {
	r := switchover.Request{To: clusterName(to), SourceLost: lost, By: "the demo", MaxPauseMillis: maxPause.Milliseconds()}
	if err := d.ready(ctx, r); err != nil {
		return "", err
	}
	before := d.clients.seen(0)
	again := d.now().Again
	d.clients.longestWait()
	var report switchover.Report
	if err := retry(ctx, func() (err error) {
		if report.Outcome == switchover.Running {
			err = d.site.api.Get(ctx, switchover.PathSwitch, url.Values{"to": {r.To}}, &report)
		} else {
			err = d.site.api.Post(ctx, switchover.PathSwitch, r, &report)
		}
		if err == nil && report.Outcome != switchover.Switched {
			return fmt.Errorf("the switch is %s: %s%s", report.Outcome, report.Why, report.CurrentStep)
		}
		return err
	}); err != nil {
		return "", err
	}
	d.change(func(s *scene) { s.InUse = to })

	// Each move raises the leader epoch, by which the consumer can tell where a record was written.
	var last, next *kgo.Record
	if err := retry(ctx, func() error {
		seen := d.clients.seen(0)
		i := slices.IndexFunc(seen, func(r *kgo.Record) bool { return r.LeaderEpoch > before[len(before)-1].LeaderEpoch })
		if i < 1 {
			return errors.New("the consumer reads nothing new")
		}
		last, next = seen[i-1], seen[i]
		return nil
	}); err != nil {
		return "", err
	}
	if err := d.count(ctx); err != nil {
		return "", err
	}
	s := d.now()
	if !lost && s.Again > again {
		return "", fmt.Errorf("the consumer has read %s records twice at a planned switch", digits(s.Again-again))
	}
	return fmt.Sprintf("Offsets go on from %s to %s. Lost %s, doubled %s, waited %.1f s.",
		digits(last.Offset), digits(next.Offset), digits(s.Lost), digits(s.Doubled), d.clients.longestWait().Seconds()), nil
}
