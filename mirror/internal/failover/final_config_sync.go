package failover

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// A planned failover, or stop, takes over the source's final configs, quotas and ACLs. It compares them with what the last
// syncs applied, and only a difference costs another sync. That happens while the partitions are still mirrored,
// because a topic that has become compacted must first write its live records again behind any dead ones (H1).

// fenceLimit bounds the comparison and the syncs that follow it.
const fenceLimit = 30 * time.Second

// maxMissed bounds the topics that a report names.
const maxMissed = 1000

// fence is one stop's comparison.
type fence struct {
	once    turn.Once[struct{}]
	changed bool // a sync has run, and the stop has not looked at its partitions since
}

// carry compares and syncs once, and stores in the ledger what it has missed, for the failover's report. A further call waits for
// the first.
func (c *catchUp) carry(ctx context.Context) {
	c.fence.once.Do(ctx, func() {
		limit, cancel := context.WithTimeout(ctx, fenceLimit)
		defer cancel()
		missed := confignote.SyncProblems{At: c.at}
		var beside sync.WaitGroup
		beside.Go(func() {
			if err := c.s.Host.CarryACLs(limit); err != nil {
				missed.ACLs = err.Error()
			}
		})
		errs := make([]error, len(c.s.Entities))
		for i, e := range c.s.Entities {
			beside.Go(func() { errs[i] = e.Carry(limit) })
		}
		c.fence.changed, missed.Topics = c.s.Topics.SyncChangedConfigs(limit, c.topics())
		for c.fence.changed && limit.Err() == nil && c.s.Host.Recompacts() {
			backoff.Sleep(limit, gatherPause)
		}
		beside.Wait()
		kinds := map[string]string{}
		for i, err := range errs {
			if err != nil {
				kinds[confignote.KindKey(c.s.Entities[i].Kind())] = err.Error()
			}
		}
		if ctx.Err() != nil {
			return // The caller has given up, so the errors may only come from that.
		}
		if len(missed.Topics)+len(kinds) == 0 && missed.ACLs == "" {
			return // Everything was taken over, so there is nothing to report.
		}
		c.s.log.Warn("a failover could not take over all of the source's configs and ACLs",
			"topics", missed.Topics, "acls", missed.ACLs, "others", kinds)
		for _, topic := range slices.Sorted(maps.Keys(missed.Topics))[min(len(missed.Topics), maxMissed):] {
			delete(missed.Topics, topic) // the note must fit into the ledger
		}
		maps.Copy(missed.Topics, kinds)
		ctx, cancel := context.WithTimeout(ctx, fault.PauseMax)
		defer cancel()
		if err := c.s.co.Writer.PutNotes(ctx, confignote.SyncProblemsNote.New(c.s.Name, missed)); err != nil {
			c.s.log.Warn("the failover's report will not name those configs and ACLs", "err", err)
		}
	})
}

// carried waits for the comparison. It returns false once after a sync, which may have restarted partitions.
func (c *catchUp) carried(ctx context.Context) bool {
	c.carry(ctx)
	changed := c.fence.changed
	c.fence.changed = false
	return !changed
}

// topics returns the stop's topics. A switch stops all, and its commands may still be arriving.
func (c *catchUp) topics() []string {
	set := map[string]bool{}
	maps.Copy(set, c.quiet.now())
	c.eachBusy(func(e *ledger.Partition) {
		if c.concerns(e) {
			set[e.Topic] = true
		}
	})
	if c.plan.Fenced {
		for _, topic := range c.s.Topics.Names() {
			set[topic] = true
		}
	}
	maps.DeleteFunc(set, func(topic string, _ bool) bool { return !c.s.Topics.SyncsConfigs(topic) })
	return slices.Sorted(maps.Keys(set))
}
