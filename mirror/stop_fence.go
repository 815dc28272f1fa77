package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger/confignote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// A planned stop takes over the configs and ACLs that the source has at its end. It compares them with what the last
// syncs applied, and only a difference costs another sync. That happens while the partitions are still mirrored,
// because a topic that has become compacted must first prepare its logs (H1).

// fenceLimit bounds the comparison and the syncs that follow it.
const fenceLimit = 30 * time.Second

// fence is one stop's comparison.
type fence struct {
	once    sync.Once
	changed bool // a sync has run, and the stop has not looked at its partitions since
}

// carry compares once. A further call waits for the first.
func (c *catchUp) carry(ctx context.Context) {
	c.fence.once.Do(func() {
		limit, cancel := context.WithTimeout(ctx, fenceLimit)
		defer cancel()
		missed := confignote.Fence{At: c.at}
		var acls sync.WaitGroup
		acls.Go(func() {
			if err := c.s.carryACLs(limit); err != nil {
				missed.ACLs = err.Error()
			}
		})
		c.fence.changed, missed.Topics = c.s.topics.CarryConfigs(limit, c.topics())
		for c.fence.changed && c.s.recompacts() && backoff.Sleep(limit, gatherPause) {
			c.s.wake.Wake()
		}
		acls.Wait()
		if ctx.Err() != nil || len(missed.Topics) == 0 && missed.ACLs == "" {
			return
		}
		c.s.log.Warn("a stop could not take over all of the source's configs and ACLs", "topics", missed.Topics, "acls", missed.ACLs)
		for _, topic := range sortedKeys(missed.Topics)[min(len(missed.Topics), maxTopicRows):] {
			delete(missed.Topics, topic) // the note must fit into the ledger
		}
		ctx, cancel := context.WithTimeout(ctx, fault.PauseMax)
		defer cancel()
		if err := c.s.m.opts.Writer.PutValue(ctx, confignote.SubjectFence, c.s.o.Name, missed); err != nil {
			c.s.log.Warn("the stop's report will not name those configs and ACLs", "err", err)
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
	recs, _ := c.members()
	for _, r := range recs {
		set[r.Topic] = true
	}
	if c.plan.Fenced {
		for _, topic := range c.s.topics.Names() {
			set[topic] = true
		}
	}
	maps.DeleteFunc(set, func(topic string, _ bool) bool { return !c.s.topics.Follows(topic) })
	return sortedKeys(set)
}

// recompacts reports whether a partition has yet to be restarted for its topic's new cleanup policy.
func (s *source) recompacts() bool {
	for k, w := range s.wanted() {
		if p := s.engine.Partition(k.Topic, k.Partition); p != nil && !w.fits(p) {
			return true
		}
	}
	return false
}

// aclWait is how long a stop waits for the instance that keeps the ACLs.
const aclWait = 10 * time.Second

// carryACLs has the ACLs synced if they differ. Only their owner may change them, so it is asked through the ledger.
func (s *source) carryACLs(ctx context.Context) error {
	if !s.o.ACLs.Enabled || s.o.ACLs.DryRun || s.topics.Deleted() {
		return nil
	}
	var asked time.Time
	for pauses := backoff.New(gatherPause, time.Second); ; {
		p, d, err := s.planACLs(ctx)
		switch {
		case errors.Is(err, kerr.SecurityDisabled): // no attempt could do better, and the log says so at each sync
			return nil
		case err != nil:
			return err
		case d.SourceError != "":
			return errors.New(d.SourceError)
		}
		// Rules that are held back count as carried once the ledger has them.
		memory, err := s.m.opts.View.ACLs(s.o.Name)
		if err != nil || p.Settled(memory) {
			return err
		}
		if asked.IsZero() {
			asked = time.Now()
			if err := s.m.opts.Writer.PutValue(ctx, confignote.SubjectACLs, s.o.Name, asked); err != nil {
				return err
			}
		}
		if time.Since(asked) > aclWait || !pauses.Sleep(ctx) {
			return fmt.Errorf("they were not in step within %v; `lockstep acls` lists the differences", aclWait)
		}
	}
}
