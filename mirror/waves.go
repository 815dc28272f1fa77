package mirror

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// A wave runs as a mirror of its own, with the settings of the mirror that it is cut out of. A partition changes hands between
// them without a copy: its owner ends it, and writes the other name into its record.

// handsPace is the time between two looks for partitions that are to change hands.
const handsPace = 500 * time.Millisecond

// maxHomes bounds the memory of topics that have come and gone.
const maxHomes = 100_000

// Within returns a filter that selects only the topics that a mirror or one of its waves has. name says which.
func (f *TopicFilter) Within(view *ledger.View, s *waves.Selection, name string) *TopicFilter {
	if s == nil {
		return f
	}
	return (*TopicFilter)(topicrules.Within(f.rules(), func(topic string) bool { return wavenote.Has(view, s, name, topic) }))
}

// whole returns the mirror that a wave is cut out of, and any other mirror itself.
func (s *source) whole() *source {
	if s.o.Waves == nil {
		return s
	}
	return s.m.source(s.o.Waves.Mirror())
}

// kin reports whether a name in the ledger is that of the same whole, or of one of its waves. That may be a former one.
func (s *source) kin(name string) bool {
	whole := s.whole().o.Name
	return slices.Contains(s.o.Waves.Waves(), name) || wavenote.Whole(s.m.opts.View, name) == whole
}

// misplaced returns the partitions that this instance must hand over now, with their new mirrors. The whole mirror does that for
// its former waves too.
func (s *source) misplaced() map[*ledger.Partition]string {
	view, sel := s.m.opts.View, s.o.Waves
	if sel == nil || len(wavenote.Dissenters(view, sel, time.Now())) > 0 {
		return nil
	}
	out := map[*ledger.Partition]string{}
	wanted := map[string]string{}
	mine := s.m.owned.Mine()
	view.Each(func(e *ledger.Partition) {
		r := e.Record
		switch {
		case !mine[e.LedgerPartition] || r == nil:
			return // Only the instance that copies a partition may rewrite its ledger record, and only if it can read that.
		case ledger.IsDrillTopic(e.Topic):
			return // A drill's topic stays with the mirror that it was made for.
		case r.Mirror == s.o.Name:
			// Each mirror and each wave hands over its own partitions.
		case s.whole() != s || s.m.source(r.Mirror) != nil:
			return // A wave leaves others' partitions alone. The whole mirror does so too, unless their mirror is no longer configured.
		}

		if wanted[e.Topic] == "" {
			wanted[e.Topic] = sel.OfTopic(e.Topic)
		}
		if to := wanted[e.Topic]; to != r.Mirror && (portable(view, e, to) || s.stranded(e, to)) {
			out[e] = to
		}
	})
	return out
}

// portable reports whether a partition would be as writable under another mirror's switch as it is now, and go on as it does.
func portable(view *ledger.View, e *ledger.Partition, to string) bool {
	r := e.Record
	if !wavenote.Together(view, r.Mirror, to) || r.State == epoch.StateStopping || e.Pending() {
		return false
	}
	was := view.Role(e)
	now := view.ClientLocation(to).RoleOf(e)
	if r.State != epoch.StateStopped {
		return true // The partition is still a copy, so clients can't write to it under either mirror.
	}
	// The partition is STOPPED, so its mirror's switch decides whether it is closed to writes (Held), and whether it fails back by itself
	// (Restarts). The handover must neither open or close it, nor begin or lose a failback.
	return was.Held() == now.Held() && !was.Restarts() && !now.Restarts()
}

// stranded reports whether a switch has failed a partition over for a wave that was removed from the configuration before the partition
// could fail back. Nobody would mirror it again, unless the mirror named by to takes it.
func (s *source) stranded(e *ledger.Partition, to string) bool {
	view, r := s.m.opts.View, e.Record
	stoppedForFormerWave := s.m.source(r.Mirror) == nil && r.State == epoch.StateStopped
	// The clients of both mirrors must be on the same cluster with no switch under way, and the partition must be due to fail back.
	return stoppedForFormerWave && wavenote.Together(view, r.Mirror, to) && view.Role(e).Restarts()
}

// handOver must run on the goroutine that starts the mirror's partitions.
func (s *source) handOver(ctx context.Context) error {
	if !s.due.Swap(false) {
		return nil
	}
	leaving := s.misplaced()
	var ending errgroup.Group
	ending.SetLimit(reconcilers)
	for e := range leaving {
		ending.Go(func() error {
			s.m.stop(ctx, s.engine, partkey.Of(e.Topic, e.Partition))
			return nil
		})
	}
	_ = ending.Wait()
	var records []*ledger.PartitionState
	for was, to := range leaving {
		e := s.m.opts.View.Partition(was.Topic, was.Partition)
		if e == nil || e.Record == nil {
			continue
		}
		r := e.Record.Next()
		r.Mirror = to
		if s.stranded(e, to) {
			r.Desired = epoch.StateMirroring
			r.CommandSeq = max(r.CommandSeq, e.Command.Seq)
		} else if !portable(s.m.opts.View, e, to) {
			continue
		}
		records = append(records, r)
	}
	if len(records) == 0 {
		return nil
	}
	s.log.Info("partitions change hands between a mirror and its waves", "partitions", len(records))
	return errors.Join(s.m.owned.PutAll(ctx, records)...)
}

// followWaves has partitions handed over when they can be, and the topics synced when any have come or gone.
func (c *common) followWaves(ctx context.Context) {
	whole := c.parts[0].whole()
	view := whole.m.opts.View
	ours := func(n *ledger.Note) bool { return wavenote.Whole(view, n.ID) == whole.o.Name }
	if len(whole.o.Waves.Waves()) == 0 && !slices.ContainsFunc(wavenote.WaveNote.All(view), ours) {
		return
	}
	homes := map[string]string{} // the waves of the topics, by the file
	for had := map[string]int(nil); backoff.Sleep(ctx, handsPace); {
		has := map[string]int{}
		strays := map[string]bool{}
		if len(homes) > maxHomes {
			clear(homes)
		}
		view.Each(func(e *ledger.Partition) {
			if e.Record == nil {
				return
			}
			has[e.Record.Mirror]++
			if whole.o.Waves == nil {
				return
			}
			if homes[e.Topic] == "" {
				homes[e.Topic] = whole.o.Waves.OfTopic(e.Topic)
			}
			if homes[e.Topic] != e.Record.Mirror {
				strays[e.Record.Mirror] = true
			}
		})
		for _, s := range c.parts {
			// Strays are partitions that the configuration now gives to another wave or mirror than the ledger does. The whole mirror looks
			// at all of them, because it also hands over those of waves that were removed.
			mayHaveStrays := strays[s.o.Name] || (s == whole && len(strays) > 0)
			if mayHaveStrays && len(s.misplaced()) > 0 {
				s.due.Store(true)
				s.wake.Wake()
			}
			if had == nil || has[s.o.Name] != had[s.o.Name] {
				s.topics.Soon()
			}
		}
		had = has
	}
}

// alongside returns the other parts of the whole mirror that are on the source, by name. A group may read one part and write to
// another, so its offsets wait for them all (R9). Behind a fence they need not, because the clients that move write only to their own.
func (s *source) alongside(fenced bool) map[string]*source {
	if fenced || len(s.o.Waves.Waves()) == 0 {
		return nil
	}
	out := map[string]*source{}
	for _, o := range s.parts {
		if o != s && !s.m.opts.View.ClientLocation(o.o.Name).OnThisCluster {
			out[o.o.Name] = o
		}
	}
	return out
}
