package bypass

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

const (
	// handledWait limits how long an instance waits for its clients' writes in flight. The instance waits for them before it reports how
	// many records it has passed on to the brokers.
	handledWait = time.Second
	// responseWait is the time that the other instances get to report their counts. An instance of release 0.6 or older never responds.
	responseWait = 3 * time.Second
)

// Counts maps each instance's id to the numbers of records that the instance has passed on to a cluster. The value is nil if the instance
// has not reported its numbers.
type Counts map[string]*ledger.Passed

// silent returns the sorted ids of the instances that have not reported their counts.
func (c Counts) silent() (ids []string) {
	for id, passed := range c {
		if passed == nil {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// continues reports whether two sets of record counts can be subtracted from each other. Both sets must come from the same processes, and
// no process may have reset its counters in between.
func (c Counts) continues(earlier Counts) bool {
	return maps.EqualFunc(c, earlier, func(now, was *ledger.Passed) bool {
		if now == nil || was == nil {
			return now == was
		}
		return now.Run == was.Run
	})
}

// sum adds up the counts of all instances for one topic. names has the hashes of the topic's name and ids.
func (c Counts) sum(names []ledger.TopicHash) (sum ledger.RecordCount) {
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

// unsettled reports whether some writes to a topic may still have been in flight when an instance reported how many records it had passed
// on. The reported number then includes records that the brokers may have appended later.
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

// Counter collects from all instances how many records they have passed on to a cluster. The totals are used to detect producers that
// bypass the fronts. Counter also reports this instance's numbers to the other instances, and is safe for concurrent use.
//
// One instance writes a query to the ledger, and the others write their numbers there in response. So the numbers are known to be newer
// than the query, without comparing any clocks.
type Counter struct {
	part       *switchover.ClusterPart
	countLocal func(context.Context, epoch.Side) (ledger.Passed, error)

	querying ctxsync.Lock // keeps the queries in order
	last     ledger.QueryID
}

// NewCounter returns a Counter that calls own to get this instance's counts.
func NewCounter(part *switchover.ClusterPart, own func(context.Context, epoch.Side) (ledger.Passed, error)) *Counter {
	return &Counter{part: part, countLocal: own, last: ledger.QueryID{Process: rand.Text()}}
}

// Count returns how many records each of the given instances has passed on to a cluster. It queries the other instances through the ledger.
// If there are no other instances, it writes nothing to the ledger.
func (c *Counter) Count(ctx context.Context, side epoch.Side, instances []string) Counts {
	var own *ledger.Passed
	var counting sync.WaitGroup
	counting.Go(func() { own = c.countOwn(ctx, side) })
	counts := Counts{}
	for _, id := range instances {
		if id != c.part.ID {
			counts[id] = nil
		}
	}
	if len(counts) > 0 {
		c.countOthers(ctx, side, counts)
	}
	counting.Wait()
	counts[c.part.ID] = own
	return counts
}

func (c *Counter) countOwn(ctx context.Context, side epoch.Side) *ledger.Passed {
	ctx, cancel := context.WithTimeout(ctx, handledWait)
	defer cancel()
	passed, err := c.countLocal(ctx, side)
	if err != nil {
		return nil
	}
	return &passed
}

// countOthers queries the other instances for the numbers of records that they have passed on. Each response that arrives in time is stored
// in the map counts.
func (c *Counter) countOthers(ctx context.Context, side epoch.Side, counts Counts) {
	ctx, cancel := context.WithTimeout(ctx, responseWait)
	defer cancel()
	query, err := c.sendQuery(ctx, side)
	if err != nil {
		return
	}
	pending := maps.Clone(counts)
	c.part.View.UntilSwitch(ctx, func() bool {
		for id := range pending {
			report := c.part.View.PassedReport(side, id)
			if report.Queries[c.part.ID].Covers(query) {
				counts[id] = report.Passed
				delete(pending, id)
			}
		}
		return len(pending) == 0
	})
}

func (c *Counter) sendQuery(ctx context.Context, side epoch.Side) (ledger.QueryID, error) {
	err := c.querying.Acquire(ctx)
	if err != nil {
		return ledger.QueryID{}, err
	}
	defer c.querying.Release()
	c.last.Number++
	return c.last, c.part.Writer.PutNotes(ctx, ledger.PassedQuery{Instance: c.part.ID, Query: c.last}.Note(side))
}

// Serve reports how many records this instance has passed on to a cluster, whenever another instance requests that through the ledger. It
// runs until ctx ends.
func (c *Counter) Serve(ctx context.Context) {
	var served [2]map[string]ledger.QueryID
	for ctx.Err() == nil {
		changed := c.part.View.SwitchChanged()
		failed := false
		for _, side := range []epoch.Side{epoch.SideSource, epoch.SideDestination} {
			queries := c.part.View.PassedQueries(side)
			delete(queries, c.part.ID)
			if len(queries) == 0 || maps.Equal(queries, served[side]) {
				continue
			}
			if c.respond(ctx, side, queries) == nil {
				served[side] = queries
			} else {
				failed = true
			}
		}
		if failed {
			backoff.Sleep(ctx, switchover.RetryPause)
		} else {
			ctxsync.Wait(ctx, changed)
		}
	}
}

func (c *Counter) respond(ctx context.Context, side epoch.Side, queries map[string]ledger.QueryID) error {
	report := ledger.PassedReport{Queries: queries, Passed: c.countOwn(ctx, side)}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	return c.part.Writer.PutNotes(ctx, report.Note(side, c.part.ID))
}
