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

// A wave runs as a mirror of its own, with the settings of the mirror that it is part of. A partition can be handed over between a mirror
// and its waves without being copied again. The partition's owner first stops copying it. Then it stores the name of the receiving mirror
// or wave in the partition's state in the ledger.

// handOverEvery is the time between two searches for partitions that must be handed over to another wave or mirror.
const handOverEvery = 500 * time.Millisecond

// maxCachedTopics limits the size of the cache that maps topics to their waves. The cache would otherwise keep growing as topics are
// created and deleted.
const maxCachedTopics = 100_000

// Within returns a filter that selects only the topics that belong to name, which is a mirror or one of its waves.
func (f *TopicFilter) Within(view *ledger.View, s *waves.Selection, name string) *TopicFilter {
	if s == nil {
		return f
	}
	return (*TopicFilter)(topicrules.Within(f.rules(), func(topic string) bool { return wavenote.HandlesTopic(view, s, name, topic) }))
}

// wholeMirror returns the whole mirror, of which the wave s is a part. If s is not a wave, it returns s.
func (s *runningMirror) wholeMirror() *runningMirror {
	if s.o.Waves == nil {
		return s
	}
	return s.m.mirrorByName(s.o.Waves.Mirror())
}

// sameWholeMirror reports whether name and s belong to the same configured mirror. Each of the two may be that mirror itself or one of its
// waves. name comes from the ledger, and so may also be a wave that has since been removed.
func (s *runningMirror) sameWholeMirror(name string) bool {
	whole := s.wholeMirror().o.Name
	return slices.Contains(s.o.Waves.Waves(), name) || wavenote.MirrorOf(s.m.opts.View, name) == whole
}

// partitionsToHandOver returns this instance's partitions that must now move from s to another wave or mirror, each with the name of its
// target. If s is the parent mirror of the waves, the result also includes partitions of waves that were removed from the configuration.
func (s *runningMirror) partitionsToHandOver() map[*ledger.Partition]string {
	view, sel := s.m.opts.View, s.o.Waves
	if sel == nil || len(wavenote.InstancesWithOtherWaves(view, sel, time.Now())) > 0 {
		return nil
	}
	out := map[*ledger.Partition]string{}
	wanted := map[string]string{}
	mine := s.m.owned.Mine()
	view.Each(func(e *ledger.Partition) {
		r := e.Record
		switch {
		case !mine[e.LedgerPartition] || r == nil:
			// Only the instance that copies a partition may rewrite its state in the ledger, and only if it can read that state.
			return
		case ledger.IsDrillTopic(e.Topic):
			return // A drill's topic stays with the mirror that it was made for.
		case r.Mirror == s.o.Name:
			// Each mirror and each wave hands over its own partitions.
		case s.wholeMirror() != s || s.m.mirrorByName(r.Mirror) != nil:
			// The partition belongs to a mirror or wave other than s. It is skipped, unless s is the parent mirror of the waves and the
			// partition's wave or mirror is no longer configured.
			return
		}

		if wanted[e.Topic] == "" {
			wanted[e.Topic] = sel.OfTopic(e.Topic)
		}
		if to := wanted[e.Topic]; to != r.Mirror && (canHandOver(view, e, to) || s.leftByRemovedWave(e, to)) {
			out[e] = to
		}
	})
	return out
}

// canHandOver reports whether a partition can be handed over to the mirror or wave named by to. The handover must not change whether
// clients can write to the partition, or what the partition does next.
func canHandOver(view *ledger.View, e *ledger.Partition, to string) bool {
	r := e.Record
	if !wavenote.CanReassign(view, r.Mirror, to) || r.State == epoch.StateStopping || e.Pending() {
		return false
	}
	was := view.Role(e)
	now := view.ClientLocation(to).RoleOf(e)
	if r.State != epoch.StateStopped {
		return true // The partition is still a copy, so clients can't write to it under either mirror.
	}
	// The partition is STOPPED, so its role depends on the switch state of its mirror. That state can block clients' writes
	// (WritesBlocked). It can also make the partition fail back automatically, because the clients use the source again (Restarts). The
	// handover must not change whether clients can write, and must neither cause nor cancel a failback.
	return was.WritesBlocked() == now.WritesBlocked() && !was.Restarts() && !now.Restarts()
}

// leftByRemovedWave reports whether a partition is stuck in STOPPED because its wave was removed from the configuration. A switch has
// failed the partition over, and the wave was removed before the failback. The partition would never be mirrored again, unless the mirror
// named by to takes it over.
func (s *runningMirror) leftByRemovedWave(e *ledger.Partition, to string) bool {
	view, r := s.m.opts.View, e.Record
	stoppedForFormerWave := s.m.mirrorByName(r.Mirror) == nil && r.State == epoch.StateStopped
	// The removed wave and the receiving mirror must have their clients on the same cluster, with no switch under way. Also, the partition
	// must be waiting for its automatic failback.
	return stoppedForFormerWave && wavenote.CanReassign(view, r.Mirror, to) && view.Role(e).Restarts()
}

// handOver moves partitions to the wave or mirror that the configuration now assigns them to. It must run on the goroutine that starts the
// mirror's partitions.
func (s *runningMirror) handOver(ctx context.Context) error {
	if !s.handOverDue.Swap(false) {
		return nil
	}
	leaving := s.partitionsToHandOver()
	var ending errgroup.Group
	ending.SetLimit(endAtOnce)
	for e := range leaving {
		ending.Go(func() error {
			s.m.endPartition(ctx, s.engine, partkey.Of(e.Topic, e.Partition))
			return nil
		})
	}
	_ = ending.Wait()
	var states []*ledger.PartitionState
	for was, to := range leaving {
		e := s.m.opts.View.Partition(was.Topic, was.Partition)
		if e == nil || e.Record == nil {
			continue
		}
		r := e.Record.Next()
		r.Mirror = to
		if s.leftByRemovedWave(e, to) {
			r.Desired = epoch.StateMirroring
			r.CommandSeq = max(r.CommandSeq, e.Command.Seq)
		} else if !canHandOver(s.m.opts.View, e, to) {
			continue
		}
		states = append(states, r)
	}
	if len(states) == 0 {
		return nil
	}
	s.log.Info("partitions change hands between a mirror and its waves", "partitions", len(states))
	return errors.Join(s.m.owned.PutAll(ctx, states)...)
}

// followWaves triggers the handover of partitions between a mirror and its waves as soon as it is possible. It also triggers a sync of the
// topics when a mirror or wave has gained or lost partitions.
func (c *sharedSource) followWaves(ctx context.Context) {
	whole := c.parts[0].wholeMirror()
	view := whole.m.opts.View
	ours := func(n *ledger.Note) bool { return wavenote.MirrorOf(view, n.ID) == whole.o.Name }
	if len(whole.o.Waves.Waves()) == 0 && !slices.ContainsFunc(wavenote.WaveNote.All(view), ours) {
		return
	}
	waveOf := map[string]string{} // each topic's wave, according to the configuration file
	for had := map[string]int(nil); backoff.Sleep(ctx, handOverEvery); {
		has := map[string]int{}
		misassigned := map[string]bool{}
		if len(waveOf) > maxCachedTopics {
			clear(waveOf)
		}
		view.Each(func(e *ledger.Partition) {
			if e.Record == nil {
				return
			}
			has[e.Record.Mirror]++
			if whole.o.Waves == nil {
				return
			}
			if waveOf[e.Topic] == "" {
				waveOf[e.Topic] = whole.o.Waves.OfTopic(e.Topic)
			}
			if waveOf[e.Topic] != e.Record.Mirror {
				misassigned[e.Record.Mirror] = true
			}
		})
		for _, s := range c.parts {
			// A partition is misassigned if the configuration and the ledger assign it to different waves or mirrors. Each wave checks only
			// its own partitions. The parent mirror of the waves checks all, because it also hands over the partitions of removed waves.
			mayHandOver := misassigned[s.o.Name] || (s == whole && len(misassigned) > 0)
			if mayHandOver && len(s.partitionsToHandOver()) > 0 {
				s.handOverDue.Store(true)
				s.wake.Wake()
			}
			if had == nil || has[s.o.Name] != had[s.o.Name] {
				s.topics.RequestSync()
			}
		}
		had = has
	}
}

// otherPartsOnSource returns the other parts of s's mirror, by name. A mirror's parts are its waves, and the rest that belongs to no wave.
// A part is returned only if its clients use the source.
//
// A consumer group may read from one part and write to another, so its offsets wait for the copies of all parts (R9). While a switch is
// FENCED, the result is nil. The clients that the switch moves write only to their own part, so the other parts don't matter then.
func (s *runningMirror) otherPartsOnSource(fenced bool) map[string]*runningMirror {
	if fenced || len(s.o.Waves.Waves()) == 0 {
		return nil
	}
	out := map[string]*runningMirror{}
	for _, o := range s.parts {
		if o != s && !s.m.opts.View.ClientLocation(o.o.Name).OnThisCluster {
			out[o.o.Name] = o
		}
	}
	return out
}
