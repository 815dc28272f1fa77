package detach

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

var errHoldOver = fmt.Errorf("clients may wait for %v, and that was not enough: run the command again, on a machine near the brokers",
	ledger.MaxDetachPause/2)

// hold is a short time in which the proxies let some topics' clients wait. It ends by itself (ledger.MaxDetachPause).
type hold struct {
	s       *Session
	reports []*Report
	// doubt is set while a write may have landed, or may still land, that some instance has not seen. Clients must then
	// wait until the hold has run out.
	doubt bool
}

// holding calls work during a hold. Every commit through a proxy has been answered by then, and every write too if
// writes is set.
func (s *Session) holding(ctx context.Context, reports []*Report, writes bool, work func(context.Context, *hold) error) error {
	h := &hold{s: s, reports: reports}
	// An instance that has died is waited for now, while no client waits.
	if err := h.takeCharge(ctx); err != nil {
		return err
	}
	limited, cancel := context.WithTimeoutCause(ctx, ledger.MaxDetachPause/2, errHoldOver)
	defer cancel()
	id := rand.Text()
	err := h.change(limited, func(_ *Report, d *ledger.Detachment) {
		d.PauseID = id
		d.PauseWrites = writes
	})
	if err == nil {
		err = h.awaitInstances(limited)
	}
	if err == nil {
		err = work(limited, h)
	}
	if err != nil && limited.Err() != nil && !errors.Is(err, context.Cause(limited)) {
		err = fmt.Errorf("%w: %w", context.Cause(limited), err)
	}
	if h.doubt {
		return err
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	return errors.Join(err, h.change(last, func(_ *Report, d *ledger.Detachment) {
		d.PauseID = ""
		d.PauseWrites = false
	}))
}

// takeCharge makes this session the one that works on the topics.
func (h *hold) takeCharge(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var notes []*ledger.Note
	for _, r := range h.reports {
		if h.s.state(r.Topic) != r.State {
			return errTakenOver
		}
		d := h.s.view.Detachment(r.Topic)
		d.RunID = h.s.run
		d.TopicID = h.s.view.TopicIDs(r.Topic).Own
		if d.Step == "" {
			d.Step = ledger.Levelling
		}
		h.doubt = h.doubt || d.PauseID != "" // an earlier command has left its work in doubt
		notes = append(notes, ledger.DetachedNote.New(r.Topic, d))
	}
	if err := h.s.writer.PutNotes(ctx, notes...); err != nil {
		return err
	}
	if h.doubt {
		return h.s.awaitInstances(ctx)
	}
	return h.awaitInstances(ctx)
}

// change writes the topics' notes anew. It leaves out a topic whose note has been deleted.
func (h *hold) change(ctx context.Context, edit func(*Report, *ledger.Detachment)) error {
	var notes []*ledger.Note
	for _, r := range h.reports {
		d := h.s.view.Detachment(r.Topic)
		if d.Step == "" {
			continue
		}
		edit(r, &d)
		notes = append(notes, ledger.DetachedNote.New(r.Topic, d))
	}
	return h.put(ctx, notes)
}

func (h *hold) put(ctx context.Context, notes []*ledger.Note) error {
	if len(notes) == 0 {
		return nil
	}
	for _, r := range h.reports {
		if err := h.s.inCharge(ctx, r.Topic); err != nil {
			return err
		}
	}
	return h.s.writer.PutNotes(ctx, notes...)
}

// awaitInstances waits until each instance that may serve clients has acknowledged the topics' notes, and the records that
// were written during a hold.
func (h *hold) awaitInstances(ctx context.Context) error {
	view, err := h.s.view.Sync(ctx, time.Now()) // an instance may have just registered
	if err != nil {
		return errors.Join(errStale, context.Cause(ctx))
	}
	for {
		var behind []string
		for _, r := range h.reports {
			behind = view.MissingDetachAcks(r.Topic)
			if len(behind) > 0 {
				break
			}
		}
		if len(behind) == 0 && view.Fresh() {
			return nil
		}
		if !backoff.Sleep(ctx, 10*time.Millisecond) {
			if len(behind) == 0 {
				return errors.Join(errStale, context.Cause(ctx))
			}
			return problem.Errorf("these instances have not seen the change: %s; look at %s",
				strings.Join(behind, ", "), problem.Run("instances"))
		}
	}
}
