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

// appender writes diverged records to the destination for one run of `lockstep late append`. It tracks how many records are committed, and
// which topics have failed.
type appender struct {
	*Source
	topics []string
	units  *writeback.AtomicUnits

	w        *writeback.Writer // nil before the first write, and after an error
	lastErr  error
	failed   map[string]error // by topic
	appended map[*Range]int64 // the number of committed records, by range
}

func (a *appender) close() {
	if a.w != nil {
		a.w.Close()
		a.w = nil
	}
}

// appendLinked appends a group of ranges that share transactions. It sets Err in each range that it doesn't finish. It returns an error
// only if the whole run must end.
func (a *appender) appendLinked(ctx context.Context, all []*Range) error {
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
		culprit, a.lastErr = a.write(ctx, all)
		if a.lastErr == nil {
			return nil
		}
		a.close()
		g := all[culprit]
		g.Err = fmt.Errorf("append to %s: %w", partkey.Of(g.Topic, g.Partition), a.lastErr)
		a.failed[g.Topic] = skippedAfterError(g)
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

// prepare creates the writer if there is none. If the previous write has failed, prepare first checks that the source still responds.
// Creating the writer checks the destination. An error from either check ends the run, so the run doesn't go on with an unreachable
// cluster.
func (a *appender) prepare(ctx context.Context) (err error) {
	switch {
	case a.w != nil:
		return nil
	case errors.Is(a.lastErr, writeback.ErrFenced):
		return a.lastErr // otherwise two runs would keep fencing each other
	case a.lastErr != nil:
		if _, err := a.Ranges(ctx); err != nil {
			return err
		}
	}
	a.w, err = writeback.New(ctx, a.Destination, a.View, a.topics, true, a.units)
	return err
}

// rangeProgress tracks how far one partition's diverged records have been appended in the open transaction. The progress is stored in the
// ledger when the transaction commits.
type rangeProgress struct {
	g                        *Range
	stored                   latenote.Appended
	next, records, sentAgain int64
}

// write appends the diverged records of several partitions to the destination, one partition after the other. Each transaction also stores
// the progress in the ledger. After an error, write returns the index of the partition that it was appending.
func (a *appender) write(ctx context.Context, all []*Range) (at int, err error) {
	var open []*rangeProgress
	for i, g := range all {
		t := &rangeProgress{g: g}
		// Read the progress again. Another run may have appended more records before this run's writer fenced it.
		t.stored, err = g.readProgress()
		if err != nil {
			return i, err
		}
		g.Appended = t.stored.Records
		t.next = min(t.stored.Next, g.To)
		open = append(open, t)

		err = g.each(ctx, a.w.Written, func(r writeback.Record, is recordStatus) error {
			t.next = max(t.next, min(r.Offset+1, g.scan.decidedBelow))
			switch is {
			case writtenBack:
				a.w.Skip(r)
				return nil
			case sentAgain:
				t.sentAgain++
				return a.w.MarkWritten(r)
			}
			t.records++
			if due, err := a.w.Add(ctx, g.state, r); !due {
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
		if g.scan != nil {
			t.next = g.scan.decidedBelow
		}
	}
	return len(all) - 1, a.commit(ctx, open)
}

func (a *appender) commit(ctx context.Context, open []*rangeProgress) error {
	var notes []*ledger.Note
	for _, t := range open {
		if t.next != t.stored.Next || t.records > 0 {
			notes = append(notes, t.g.progressNote(t.next, t.stored.Records+t.records))
		}
	}
	if err := a.w.Commit(ctx, notes...); err != nil {
		return err
	}
	for _, t := range open {
		a.appended[t.g] += t.records
		t.g.SentAgain += t.sentAgain
		t.stored.Next = t.next
		t.stored.Records += t.records
		t.records = 0
		t.sentAgain = 0
	}
	return nil
}
