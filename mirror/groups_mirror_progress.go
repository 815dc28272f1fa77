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

// copyProgress returns how far each partition of the mirror has been copied. The sync of group offsets waits for this progress, so that a
// group's offsets never run ahead of the records that its application has written (R9).
func (s *runningMirror) copyProgress() map[partkey.Key]groups.CopyProgress {
	return s.collectProgress(false)
}

// collectProgress returns how far each partition of the mirror has been copied. With onlyBusy, it leaves out idle topics. A topic is idle
// if a switch has found that it is fully copied and gets no more writes.
func (s *runningMirror) collectProgress(onlyBusy bool) map[partkey.Key]groups.CopyProgress {
	out := map[partkey.Key]groups.CopyProgress{}
	mine := s.m.owned.Mine()
	if !onlyBusy {
		out = make(map[partkey.Key]groups.CopyProgress, s.progressSize.Load())
		defer func() { s.progressSize.Store(int64(len(out))) }()
	}
	selected := map[string]bool{}
	fenced := s.switchFenced()
	otherParts := s.otherPartsOnSource(fenced)
	// A switch publishes the source's end offsets in this ledger note. If the note is missing, the end offsets of all partitions are
	// requested from the source.
	sourceEnds, _ := completenote.SourceEndsNote.Shared(s.m.opts.View, s.o.Name)
	if sourceEnds != nil && (!fenced || sourceEnds.Seq != s.m.opts.View.Switch(s.o.Name).Seq) {
		// The published end offsets are valid only while the switch that wrote them is still FENCED. Afterwards clients may have written
		// more records.
		sourceEnds = nil
	}

	add := func(e *ledger.Partition) {
		if e.Record == nil {
			return
		}
		of := s
		if e.Record.Mirror != s.o.Name {
			of = otherParts[e.Record.Mirror]
			if of == nil {
				return
			}
		}
		if _, ok := selected[e.Topic]; !ok {
			// If the source has deleted a topic, its copy gets no more records, even if a new topic has the same name.
			selected[e.Topic] = of.o.Filter.Match(e.Topic) && deletenote.Orphan(s.m.opts.View, e.Topic) == nil
		}
		if !selected[e.Topic] {
			return
		}

		r := storedProgress(e)
		// Copied is the source offset up to which the destination has the records. It begins as the position that is stored in the ledger.
		r.Copied = r.Stored
		r.Owned = mine[e.LedgerPartition] // Each partition is copied by the instance that owns its ledger partition.
		r.Switched = e.Mark() > 0         // The partition's newest command comes from a switch.

		// During a FENCED switch, sourceEnds lists the partitions that are not yet fully copied. Any other partition is marked Idle, so
		// that group offsets don't wait for it.
		//
		// The list covers only this mirror's partitions for which the switch has stored a failover command in advance. Such a command has
		// the same time as the list.
		noted := sourceEnds != nil && of == s
		if noted && e.Prepared() && e.Command.At.Equal(sourceEnds.At) {
			_, listed := sourceEnds.End(e.Topic, e.Partition)
			r.Idle = !listed
		}
		if r.State == groups.FailedOver && s.m.opts.View.Role(e).Restarts() {
			// The clients have moved back to the source and write there, but this partition has not failed back yet. So its copy is falling
			// behind.
			r.State = groups.Stalled
			r.FailoverID = 0
		}

		p := of.engine.Partition(e.Topic, e.Partition)
		runsHere := p != nil && r.Owned
		if runsHere && r.State != groups.FailedOver && !r.Idle {
			// This instance copies the partition, which is neither STOPPED nor idle. So the copy may be further ahead than the ledger says.
			if kept, ok := p.DurableOffset(fenced); ok {
				r.Copied = kept
			}
			if r.FailoverID != 0 && p.Stopping() {
				r.State = groups.FailingOver
			}
		}
		out[partkey.Key{Topic: e.Topic, Partition: e.Partition}] = r
	}

	for topic := range s.m.opts.View.Topics() {
		if !onlyBusy || sourceEnds == nil || !sourceEnds.Idle(topic) {
			s.m.opts.View.EachOf(topic, add)
		}
	}
	if !fenced {
		s.addFailbackProgress(out)
		for _, other := range otherParts {
			other.addFailbackProgress(out)
		}
	}
	return out
}

// addFailbackProgress adds to progress the partitions that are about to fail back, because a planned switch has just moved their clients
// from this cluster to the source. Group offsets must not be copied before the records that the clients now write to these partitions. The
// offsets wait for at most [groups.StuckLimit], as for any partition that makes no progress.
//
// The partitions are looked up in the source's ledger. After a mirror's first switch, this cluster's ledger lists them only gradually, one
// topic at a time.
func (s *runningMirror) addFailbackProgress(progress map[partkey.Key]groups.CopyProgress) {
	view := s.m.opts.View
	theirs := cmp.Or(s.o.SourceLedger, s.followedLedger())
	c := view.ClientLocation(s.o.Name)
	switch {
	case c.OnThisCluster:
		return // The clients are not on the source.
	case c.Unfenced:
		return // The clients have left this cluster by a failover. Nothing is then mirrored back until an operator requests it.
	case time.Since(c.Since) > groups.StuckLimit:
		return // Group offsets have already waited as long as they wait for any partition that is stuck.
	}

	unread := theirs == nil || !theirs.Ready()
	if unread && c.Attempt > 0 {
		// Group offsets don't wait for a partition that is being copied for the first time. A partition that is failing back looks the
		// same, because it has no stored position either. Only the source's ledger shows the difference, and it has not been read yet. So
		// assume that a switch has moved the clients of all such partitions (Switched).
		for k, r := range progress {
			if r.Stored < 0 && r.FailoverID == 0 {
				r.Switched = true
				progress[k] = r
			}
		}
	}
	if theirs == nil {
		return
	}

	self := s.m.clusterID()
	add := func(e *ledger.Partition) {
		if e.Record == nil || e.Record.SourceCluster != self {
			return // The source's partition is not known to be a copy of this cluster's partition.
		}
		if !theirs.Role(e).HasClients() {
			return // No switch has moved clients to the source who could write to this partition.
		}

		k := partkey.Of(e.Topic, e.Partition)
		r, listed := progress[k]
		// e is the partition's entry in the source's ledger, and ours is its entry in this cluster's ledger. listed is true if group
		// offsets already wait for the partition.
		ours := view.Partition(k.Topic, k.Partition)
		aligning := ours != nil && ours.Record != nil && ours.Record.State == epoch.StateLogAlignment
		switch {
		case ours == nil || (aligning && !listed):
			// This cluster has not begun to mirror the partition back, so the partition is added as stalled. An application may be writing
			// its output to this partition. The offsets of its input must not be copied before that output.
			r = groups.CopyProgress{Stored: -1, State: groups.Stalled}
		case !listed || r.FailoverID != 0:
			return // This mirror doesn't copy the partition, or the partition has a command to fail over.
		}
		r.Switched = true
		if r.Stored < 0 { // This cluster has all the records that the source has copied from it.
			r.Copied = max(r.Copied, e.Position())
		}
		progress[k] = r
	}
	for topic := range theirs.Topics() {
		if s.o.Filter.Match(topic) {
			theirs.EachOf(topic, add)
		}
	}
}

// storedProgress returns how far a partition has been copied according to the ledger.
func storedProgress(e *ledger.Partition) groups.CopyProgress {
	rec := e.Record
	r := groups.CopyProgress{Stored: -1, StateEpoch: rec.StateEpoch}
	if cp := e.Checkpoint; cp != nil && cp.Lineage == rec.Lineage && cp.StateEpoch >= rec.CutAt {
		r.Stored = cp.Position
	}
	if c := e.Command; c != nil && c.Desired == epoch.StateStopped {
		r.FailoverID = c.At.UnixNano()
	}
	switch {
	case rec.State == epoch.StateStopped:
		r.State = groups.FailedOver
		if rec.Left != nil {
			r.Stored = rec.Left.Offset
		}
	case rec.State == epoch.StateStopping:
		r.State = groups.FailingOver
	case rec.State == epoch.StatePaused, rec.State == epoch.StatePausing:
		r.State = groups.Paused
	case rec.Shadow != nil:
		r.State = groups.Rebuilding
	case rec.State != epoch.StateMirroring:
		r.State = groups.Stalled
	}
	return r
}
