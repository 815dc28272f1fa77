package late

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
)

// appending is the part of an append that writes.
type appending struct {
	*Source
	topics []string
	units  *writeback.Units

	w        *writeback.Writer // nil before the first write, and after an error
	last     error
	failed   map[string]error // by topic
	appended map[*Range]int64 // the records that are committed
}

func (a *appending) close() {
	if a.w != nil {
		a.w.Close()
		a.w = nil
	}
}

// bundle appends ranges that share transactions, and sets the Err of those that it doesn't finish. It returns an error
// if the whole run must end.
func (a *appending) bundle(ctx context.Context, all []*Range) error {
	for _, g := range all {
		if g.Err == nil && !g.empty() {
			g.Err = a.failed[g.Topic]
		}
	}
	culprit := slices.IndexFunc(all, func(g *Range) bool { return g.Err != nil })
	if culprit < 0 {
		if !slices.ContainsFunc(all, func(g *Range) bool { return !g.empty() && !g.refused }) {
			return nil
		}
		if err := a.prepare(ctx); err != nil {
			return err
		}
		culprit, a.last = a.write(ctx, all)
		if a.last == nil {
			return nil
		}
		a.close()
		g := all[culprit]
		g.Err = fmt.Errorf("append to %s: %w", partkey.Of(g.Topic, g.Partition), a.last)
		a.failed[g.Topic] = leftOutAfter(g)
	}
	for _, g := range all {
		if g.Err == nil {
			g.Err = problem.Errorf("it shares transactions with %s, which failed. To append their records here without the others, run %s",
				partkey.Of(all[culprit].Topic, all[culprit].Partition),
				problem.Run("late append --topic", g.Topic, "--partition", strconv.Itoa(int(g.Partition))))
		}
	}
	return ctx.Err()
}

// prepare makes the writer. After an error it also asks the source, so that the run ends soon if either cluster has gone.
func (a *appending) prepare(ctx context.Context) (err error) {
	switch {
	case a.w != nil:
		return nil
	case errors.Is(a.last, writeback.ErrFenced):
		return a.last // two runs would take turns at fencing each other
	case a.last != nil:
		if _, err := a.Ranges(ctx); err != nil {
			return err
		}
	}
	a.w, err = writeback.New(ctx, a.Destination, a.View, a.topics, true, a.units)
	return err
}

// tally is how far a range has come in the open transaction.
type tally struct {
	g                        *Range
	noted                    latenote.Appended
	next, records, sentAgain int64
}

// write appends the ranges one after the other. Each transaction also notes how far it goes. After an error it returns
// the index of the range that it was at.
func (a *appending) write(ctx context.Context, all []*Range) (at int, err error) {
	var open []*tally
	for i, g := range all {
		t := &tally{g: g}
		t.noted, err = g.done() // another run may have gone on until the writer fenced it
		if err != nil {
			return i, err
		}
		g.Appended = t.noted.Records
		t.next = min(t.noted.Next, g.To)
		open = append(open, t)

		err = g.each(ctx, a.w.Written, func(r writeback.Record, is standing) error {
			t.next = max(t.next, min(r.Offset+1, g.found.decided))
			switch is {
			case settled:
				a.w.Pass(r)
				return nil
			case sentAgain:
				t.sentAgain++
				return a.w.Settle(r)
			}
			t.records++
			if due, err := a.w.Add(ctx, g.here, r); !due {
				return err
			}
			err := a.commit(ctx, open)
			open = open[len(open)-1:]
			return err
		})
		if err != nil {
			return i, err
		}
		t.next = g.To
		if g.found != nil {
			t.next = g.found.decided
		}
	}
	return len(all) - 1, a.commit(ctx, open)
}

func (a *appending) commit(ctx context.Context, open []*tally) error {
	var notes []*ledger.Note
	for _, t := range open {
		if t.next != t.noted.Next || t.records > 0 {
			notes = append(notes, t.g.progress(t.next, t.noted.Records+t.records))
		}
	}
	if err := a.w.Commit(ctx, notes...); err != nil {
		return err
	}
	for _, t := range open {
		a.appended[t.g] += t.records
		t.g.SentAgain += t.sentAgain
		t.noted.Next = t.next
		t.noted.Records += t.records
		t.records = 0
		t.sentAgain = 0
	}
	return nil
}
