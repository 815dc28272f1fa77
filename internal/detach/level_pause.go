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

var errPauseTimeout = fmt.Errorf("clients may wait for %v, and that was not enough: run the command again, on a machine near the brokers",
	ledger.MaxDetachPause/2)

// clientPause is a short period in which the proxies make the clients of some topics wait, so that a detach can change the topics' offsets.
// The pause expires by itself after ledger.MaxDetachPause.
type clientPause struct {
	s       *Session
	reports []*Report
	// inDoubt is set while a ledger write of the detach may still be in flight, or may not have reached every instance. The command must
	// not end the pause then, so clients wait until the pause expires.
	inDoubt bool
}

// withClientsPaused calls work while the topics' clients wait. Before work is called, every offset commit through a proxy has received its
// response. If writes is set, the same is true for every Produce request.
func (s *Session) withClientsPaused(
	ctx context.Context,
	reports []*Report,
	writes bool,
	work func(context.Context, *clientPause) error,
) error {
	pause := &clientPause{s: s, reports: reports}
	// If an instance has died, wait for its lease to expire now, before any client has to wait.
	if err := pause.takeOver(ctx); err != nil {
		return err
	}
	limited, cancel := context.WithTimeoutCause(ctx, ledger.MaxDetachPause/2, errPauseTimeout)
	defer cancel()
	id := rand.Text()
	err := pause.updateNotes(limited, func(_ *Report, d *ledger.Detachment) {
		d.PauseID = id
		d.PauseWrites = writes
	})
	if err == nil {
		err = pause.awaitInstances(limited)
	}
	if err == nil {
		err = work(limited, pause)
	}
	if err != nil && limited.Err() != nil && !errors.Is(err, context.Cause(limited)) {
		err = fmt.Errorf("%w: %w", context.Cause(limited), err)
	}
	if pause.inDoubt {
		return err
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	return errors.Join(err, pause.updateNotes(last, func(_ *Report, d *ledger.Detachment) {
		d.PauseID = ""
		d.PauseWrites = false
	}))
}

// takeOver stores this run's id in the ledger entry of each topic's detach, so that any earlier run of `lockstep detach` gives up. It then
// waits for the instances to acknowledge the entries.
func (h *clientPause) takeOver(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	var notes []*ledger.Note
	for _, r := range h.reports {
		if h.s.state(r.Topic) != r.State {
			return errTakenOver
		}
		d := h.s.view.Detachment(r.Topic)
		d.RunID = h.s.runID
		d.TopicID = h.s.view.TopicIDs(r.Topic).Own
		if d.Step == "" {
			d.Step = ledger.Levelling
		}
		h.inDoubt = h.inDoubt || d.PauseID != "" // an earlier command has not ended its pause
		notes = append(notes, ledger.DetachedNote.New(r.Topic, d))
	}
	if err := h.s.writer.PutNotes(ctx, notes...); err != nil {
		return err
	}
	if h.inDoubt {
		return h.s.awaitInstances(ctx)
	}
	return h.awaitInstances(ctx)
}

// updateNotes applies edit to each topic's detach state, and stores the results in the ledger. It skips a topic whose state has been
// deleted from the ledger.
func (h *clientPause) updateNotes(ctx context.Context, edit func(*Report, *ledger.Detachment)) error {
	var notes []*ledger.Note
	for _, r := range h.reports {
		d := h.s.view.Detachment(r.Topic)
		if d.Step == "" {
			continue
		}
		edit(r, &d)
		notes = append(notes, ledger.DetachedNote.New(r.Topic, d))
	}
	return h.putNotes(ctx, notes)
}

func (h *clientPause) putNotes(ctx context.Context, notes []*ledger.Note) error {
	if len(notes) == 0 {
		return nil
	}
	for _, r := range h.reports {
		if err := h.s.checkNotTakenOver(ctx, r.Topic); err != nil {
			return err
		}
	}
	return h.s.writer.PutNotes(ctx, notes...)
}

// awaitInstances waits until each instance that may serve clients has acknowledged what the detach has stored in the ledger. That covers
// each topic's detach note, and the partition states that were stored while the detach made clients wait.
func (h *clientPause) awaitInstances(ctx context.Context) error {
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
