package mirror

import (
	"cmp"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// groupReach returns how far each partition of the mirror is. Group offsets wait for that, so that no group runs ahead
// of its own output (R9).
func (s *source) groupReach() map[partkey.Key]groups.Reach { return s.reachOf(false) }

// reachOf is groupReach. With onlyBusy, it leaves out the quiet topics, which a switch has found fully copied and no longer written to.
func (s *source) reachOf(onlyBusy bool) map[partkey.Key]groups.Reach {
	out := map[partkey.Key]groups.Reach{}
	mine := s.m.owned.Mine()
	if !onlyBusy {
		out = make(map[partkey.Key]groups.Reach, s.reachSize.Load())
		defer func() { s.reachSize.Store(int64(len(out))) }()
	}
	selected := map[string]bool{}
	fenced := s.behindFence()
	alongside := s.alongside(fenced)
	drained, _ := completenote.DrainedNote.Shared(s.m.opts.View, s.o.Name) // without it, the source is asked for all ends
	if drained != nil && (!fenced || drained.Seq != s.m.opts.View.Switch(s.o.Name).Seq) {
		drained = nil // The note holds only behind the fence for which it was written, because clients may have written since.
	}

	add := func(e *ledger.Partition) {
		if e.Record == nil {
			return
		}
		of := s
		if e.Record.Mirror != s.o.Name {
			of = alongside[e.Record.Mirror]
			if of == nil {
				return
			}
		}
		if _, ok := selected[e.Topic]; !ok {
			// The copy of a topic that the source has deleted gets nothing more, also if the name is in use again.
			selected[e.Topic] = of.o.Filter.Match(e.Topic) && deletenote.Orphan(s.m.opts.View, e.Topic) == nil
		}
		if !selected[e.Topic] {
			return
		}

		r := storedReach(e)
		// InHand is the source offset up to which the destination has the records. It begins as the position that the ledger has stored.
		r.InHand = r.Stored
		r.Mine = mine[e.LedgerPartition] // Each partition is copied by the instance that owns its ledger partition.
		r.Switched = e.Mark() > 0        // The partition's newest command comes from a switch.

		// When a switch is FENCED, it lists in the drained note the partitions whose copies are not yet at the source's end. The others are
		// quiet: offsets need not wait for them. The note holds only for this mirror, and for the failover command that the switch has
		// prepared, which is known by its time.
		noted := drained != nil && of == s
		if noted && e.Prepared() && e.Command.At.Equal(drained.At) {
			_, listed := drained.End(e.Topic, e.Partition)
			r.Quiet = !listed
		}
		if r.Motion == groups.Ended && s.m.opts.View.Role(e).Restarts() { // the clients write to it on the source already
			r.Motion = groups.Stalled
			r.Stop = 0
		}

		p := of.engine.Partition(e.Topic, e.Partition)
		runsHere := p != nil && r.Mine
		if runsHere && r.Motion != groups.Ended && !r.Quiet {
			// This instance copies the partition, which is neither STOPPED nor quiet. So its copy can be further than the ledger says.
			if kept, ok := p.DurableOffset(fenced); ok {
				r.InHand = kept
			}
			if r.Stop != 0 && p.Stopping() {
				r.Motion = groups.Ending
			}
		}
		out[partkey.Key{Topic: e.Topic, Partition: e.Partition}] = r
	}

	for topic := range s.m.opts.View.Topics() {
		if !onlyBusy || drained == nil || !drained.Quiet(topic) {
			s.m.opts.View.EachOf(topic, add)
		}
	}
	if !fenced {
		s.addWayBack(out)
		for _, other := range alongside {
			other.addWayBack(out)
		}
	}
	return out
}

// addWayBack completes a reach with the partitions that a planned switch has just handed to the source. After a first switch,
// only the source's ledger tells of them, and they get their records here one topic at a time. Offsets wait for them no longer
// than for any other partition that is stuck.
func (s *source) addWayBack(reach map[partkey.Key]groups.Reach) {
	view := s.m.opts.View
	theirs := cmp.Or(s.o.SourceLedger, s.followed())
	c := view.ClientLocation(s.o.Name)
	switch {
	case c.OnThisCluster:
		return // The clients are not on the source.
	case c.Unfenced:
		return // They have left this cluster by a failover, after which nothing is mirrored back before an operator asks.
	case time.Since(c.Since) > groups.StuckLimit:
		return // Offsets have waited for as long as they do for any partition that is stuck.
	}

	unread := theirs == nil || !theirs.Ready()
	if unread && c.Attempt > 0 {
		// An instance that has just started would take these partitions for first copies, and the gate would excuse them for good.
		for k, r := range reach {
			if r.Stored < 0 && r.Stop == 0 {
				r.Switched = true
				reach[k] = r
			}
		}
	}
	if theirs == nil {
		return
	}

	self := s.m.self()
	add := func(e *ledger.Partition) {
		if e.Record == nil || e.Record.SourceCluster != self {
			return // The source's partition is not known as a copy of this cluster's.
		}
		if !theirs.Role(e).Awaited() {
			return // No switch has brought clients to it who could write output there.
		}

		k := partkey.Of(e.Topic, e.Partition)
		r, listed := reach[k]
		// e is the source's entry for the partition, and ours is this cluster's. listed says that offsets wait for it already.
		ours := view.Partition(k.Topic, k.Partition)
		aligning := ours != nil && ours.Record != nil && ours.Record.State == epoch.StateLogAlignment
		switch {
		case ours == nil || (aligning && !listed):
			// Mirroring back has not begun here. It is added as stalled, or offsets would run ahead of the output on the source.
			r = groups.Reach{Stored: -1, Motion: groups.Stalled}
		case !listed || r.Stop != 0:
			return // This mirror doesn't copy the partition, or it has been told to fail over.
		}
		r.Switched = true
		if r.Stored < 0 { // this cluster has all that the source has copied from it
			r.InHand = max(r.InHand, e.Position())
		}
		reach[k] = r
	}
	for topic := range theirs.Topics() {
		if s.o.Filter.Match(topic) {
			theirs.EachOf(topic, add)
		}
	}
}

// storedReach is what the ledger says about a partition's progress.
func storedReach(e *ledger.Partition) groups.Reach {
	rec := e.Record
	r := groups.Reach{Stored: -1, StateEpoch: rec.StateEpoch}
	if cp := e.Checkpoint; cp != nil && cp.Lineage == rec.Lineage && cp.StateEpoch >= rec.CutAt {
		r.Stored = cp.Position
	}
	if c := e.Command; c != nil && c.Desired == epoch.StateStopped {
		r.Stop = c.At.UnixNano()
	}
	switch {
	case rec.State == epoch.StateStopped:
		r.Motion = groups.Ended
		if rec.Left != nil {
			r.Stored = rec.Left.Offset
		}
	case rec.State == epoch.StateStopping:
		r.Motion = groups.Ending
	case rec.State == epoch.StatePaused, rec.State == epoch.StatePausing:
		r.Motion = groups.Paused
	case rec.Shadow != nil:
		r.Motion = groups.Resting
	case rec.State != epoch.StateMirroring:
		r.Motion = groups.Stalled
	}
	return r
}
