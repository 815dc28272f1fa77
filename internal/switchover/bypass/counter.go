package bypass

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

const (
	// handledWait is how long an instance waits for the brokers to handle the records that it has counted.
	handledWait = time.Second
	// answerWait is how long the other instances get. One of release 0.6 or older never answers.
	answerWait = 3 * time.Second
)

// Counts has what each instance has passed on, or nil for one that has not told that.
type Counts map[string]*ledger.Passed

// silent returns the instances that have not told, sorted.
func (c Counts) silent() (ids []string) {
	for id, passed := range c {
		if passed == nil {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// continues reports whether the same processes have counted without a break since earlier counts.
func (c Counts) continues(earlier Counts) bool {
	return maps.EqualFunc(c, earlier, func(now, was *ledger.Passed) bool {
		if now == nil || was == nil {
			return now == was
		}
		return now.Run == was.Run
	})
}

// of adds up a topic's counts under all its names.
func (c Counts) of(names []ledger.TopicHash) (sum ledger.RecordCount) {
	for _, passed := range c {
		if passed == nil {
			continue
		}
		for _, name := range names {
			sum = sum.Plus(passed.Topics[name])
		}
	}
	return sum
}

// unsettled reports whether counted records of a topic may have reached the log only later.
func (c Counts) unsettled(names []ledger.TopicHash) bool {
	for _, passed := range c {
		if passed == nil {
			continue
		}
		named := func(name ledger.TopicHash) bool { return slices.Contains(passed.Unsettled.Topics, name) }
		if passed.Unsettled.All || slices.ContainsFunc(names, named) {
			return true
		}
	}
	return false
}

// Counter exchanges the instances' counts through one ledger. An answer is counted after its question was asked, so no clocks
// need to agree. It is safe for concurrent use.
type Counter struct {
	h   *switchover.Half
	own func(context.Context, epoch.Side) (ledger.Passed, error)

	asking turn.Turn // keeps the questions in order
	last   ledger.QueryID
}

// NewCounter takes the function that counts for this instance.
func NewCounter(h *switchover.Half, own func(context.Context, epoch.Side) (ledger.Passed, error)) *Counter {
	return &Counter{h: h, own: own, last: ledger.QueryID{Process: rand.Text()}}
}

// Count asks some instances what they have passed on to a side. It writes nothing to the ledger if this one is the only one.
func (c *Counter) Count(ctx context.Context, side epoch.Side, instances []string) Counts {
	var own *ledger.Passed
	var counting sync.WaitGroup
	counting.Go(func() { own = c.countOwn(ctx, side) })
	counts := Counts{}
	for _, id := range instances {
		if id != c.h.ID {
			counts[id] = nil
		}
	}
	if len(counts) > 0 {
		c.countOthers(ctx, side, counts)
	}
	counting.Wait()
	counts[c.h.ID] = own
	return counts
}

func (c *Counter) countOwn(ctx context.Context, side epoch.Side) *ledger.Passed {
	ctx, cancel := context.WithTimeout(ctx, handledWait)
	defer cancel()
	passed, err := c.own(ctx, side)
	if err != nil {
		return nil
	}
	return &passed
}

// countOthers fills in the answers that come in time.
func (c *Counter) countOthers(ctx context.Context, side epoch.Side, counts Counts) {
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	question, err := c.ask(ctx, side)
	if err != nil {
		return
	}
	open := maps.Clone(counts)
	c.h.View.UntilSwitch(ctx, func() bool {
		for id := range open {
			answer := c.h.View.PassedReport(side, id)
			if answer.Queries[c.h.ID].Covers(question) {
				counts[id] = answer.Passed
				delete(open, id)
			}
		}
		return len(open) == 0
	})
}

func (c *Counter) ask(ctx context.Context, side epoch.Side) (ledger.QueryID, error) {
	err := c.asking.Take(ctx)
	if err != nil {
		return ledger.QueryID{}, err
	}
	defer c.asking.End()
	c.last.Number++
	return c.last, c.h.Writer.PutNotes(ctx, ledger.PassedQuery{Instance: c.h.ID, Query: c.last}.Note(side))
}

// Answer answers the other instances' questions until ctx ends.
func (c *Counter) Answer(ctx context.Context) {
	var answered [2]map[string]ledger.QueryID
	for ctx.Err() == nil {
		changed := c.h.View.SwitchChanged()
		failed := false
		for _, side := range []epoch.Side{epoch.SideSource, epoch.SideDestination} {
			asked := c.h.View.PassedQueries(side)
			delete(asked, c.h.ID)
			if len(asked) == 0 || maps.Equal(asked, answered[side]) {
				continue
			}
			if c.answer(ctx, side, asked) == nil {
				answered[side] = asked
			} else {
				failed = true
			}
		}
		if failed {
			backoff.Sleep(ctx, switchover.RetryPause)
		} else {
			turn.Wait(ctx, changed)
		}
	}
}

func (c *Counter) answer(ctx context.Context, side epoch.Side, asked map[string]ledger.QueryID) error {
	answer := ledger.PassedReport{Queries: asked, Passed: c.countOwn(ctx, side)}
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	return c.h.Writer.PutNotes(ctx, answer.Note(side, c.h.ID))
}
