package failover

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// A planned failover copies the source's final configs, quotas and ACLs. It compares them with the values that the last syncs applied, and
// syncs again only if they differ.
//
// This must happen before mirroring ends, because a topic may have become compacted. The mirror then has more to write: it appends the
// topic's visible records again, so that compaction doesn't keep hidden records in their place (H1).

// finalSyncTimeout limits the comparison of the final configs, together with the syncs that follow it.
const finalSyncTimeout = 30 * time.Second

// maxMissed is the largest number of topics that a failover's report lists as not synced.
const maxMissed = 1000

// finalConfigSync is the state of the last sync of configs, quotas and ACLs before a failover. It makes sure that the sync runs only once.
type finalConfigSync struct {
	once    ctxsync.Once[struct{}]
	changed bool // changed means that configs have changed, and the partitions' progress has not been checked again since.
}

// syncConfigs compares the source's configs, quotas and ACLs with the values that Lockstep last set on the destination, and syncs the
// differences. It stores in the ledger what could not be synced, for the failover's report. Only the first call does the work, and later
// calls wait for it.
func (c *catchUp) syncConfigs(ctx context.Context) {
	c.configSync.once.Do(ctx, func() {
		limit, cancel := context.WithTimeout(ctx, finalSyncTimeout)
		defer cancel()
		missed := confignote.SyncProblems{At: c.at}
		var parallel sync.WaitGroup
		parallel.Go(func() {
			if err := c.s.Host.SyncFinalACLs(limit); err != nil {
				missed.ACLs = err.Error()
			}
		})
		errs := make([]error, len(c.s.Entities))
		for i, e := range c.s.Entities {
			parallel.Go(func() { errs[i] = e.FinalSync(limit) })
		}
		c.configSync.changed, missed.Topics = c.s.Topics.SyncChangedConfigs(limit, c.topics())
		for c.configSync.changed && limit.Err() == nil && c.s.Host.NeedsCompactionRestart() {
			backoff.Sleep(limit, gatherPause)
		}
		parallel.Wait()
		kinds := map[string]string{}
		for i, err := range errs {
			if err != nil {
				kinds[confignote.KindKey(c.s.Entities[i].Kind())] = err.Error()
			}
		}
		if ctx.Err() != nil {
			return // The caller's context has ended, which may be the only cause of the errors.
		}
		if len(missed.Topics)+len(kinds) == 0 && missed.ACLs == "" {
			return // Everything was synced, so there is nothing to report.
		}
		c.s.log.Warn("a failover could not take over all of the source's configs and ACLs",
			"topics", missed.Topics, "acls", missed.ACLs, "others", kinds)
		for _, topic := range slices.Sorted(maps.Keys(missed.Topics))[min(len(missed.Topics), maxMissed):] {
			delete(missed.Topics, topic) // The list is shortened so that it fits into one ledger entry.
		}
		maps.Copy(missed.Topics, kinds)
		ctx, cancel := context.WithTimeout(ctx, fault.PauseMax)
		defer cancel()
		if err := c.s.co.Writer.PutNotes(ctx, confignote.SyncProblemsNote.New(c.s.Name, missed)); err != nil {
			c.s.log.Warn("the failover's report will not name those configs and ACLs", "err", err)
		}
	})
}

// configsSettled waits for the final sync of the configs, and reports whether the failover may go ahead. It returns false once if the sync
// has changed configs. A change may restart the mirroring of partitions, so the caller must check again that they have caught up.
func (c *catchUp) configsSettled(ctx context.Context) bool {
	c.syncConfigs(ctx)
	changed := c.configSync.changed
	c.configSync.changed = false
	return !changed
}

// topics returns the failover's topics, except those whose configs Lockstep doesn't sync. In a switch, all topics of the mirror count as
// the failover's, because this instance may not have read the failover request of every partition yet.
func (c *catchUp) topics() []string {
	set := map[string]bool{}
	maps.Copy(set, c.idle.snapshot())
	c.eachBusy(func(e *ledger.Partition) {
		if c.includes(e) {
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
