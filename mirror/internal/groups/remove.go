package groups

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupdelete"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

var errDeletionUnconfirmed = errors.New("the source does not confirm that the offset is gone")

// deleteOffsets deletes group offsets on the destination after they have been deleted on the source. j lists the offsets.
func (s *Sync) deleteOffsets(ctx context.Context, j commitJob, x syncPass) {
	var parts []*Partition
	for _, i := range j.deleteIndexes {
		if p := j.g.entries[i].part; s.mayWrite(p) {
			parts = append(parts, p)
		}
	}
	if len(parts) == 0 || ctx.Err() != nil {
		return
	}

	same, err := s.stillMirrored(ctx, j.g.name, parts)
	why := SourceUnavailable
	toDelete := kadm.TopicsSet{}
	for _, p := range parts {
		if err == nil && same[p.Topic] {
			toDelete.Add(p.Topic, p.Partition)
		}
	}
	if len(toDelete) > 0 {
		// A failover cancels ctx, but it must wait for this deletion to finish, as for a commit. So the request ignores the cancellation.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
		defer cancel()
		w := s.plan.watched[j.g.name]
		whole := w == nil || w.offsets == 0
		if j.g.share {
			err = groupdelete.ShareOffsets(ctx, s.dst.cl, j.g.name, toDelete.Topics(), whole)
		} else {
			err = groupdelete.Offsets(ctx, s.dst.cl, j.g.name, toDelete, whole, func(none kadm.Offsets) error {
				var list []partitionCommit
				none.Each(func(o kadm.Offset) {
					list = append(list, partitionCommit{Key: partkey.Of(o.Topic, o.Partition), Offset: noOffset})
				})
				return cmp.Or(s.commitMaybeAsSeat(ctx, j.g.name, list, x)...)
			})
		}
		why = commitReason(err)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range parts {
		e := j.g.entry(p)
		if err != nil {
			e.setReason(why, s.now())
			j.g.err = err.Error()
			continue
		}
		if same[p.Topic] {
			e.dst = noOffset
		}
		s.unmarkCopy(e)
	}
	if err == nil && len(toDelete) > 0 {
		s.log.Info("the source no longer has offsets of a group, so they are deleted here too",
			"group", j.g.name, "topics", toDelete.Topics())
	}
}

// unmarkCopy stops treating a group's offset on the destination as copied by Lockstep. From then on the offset, if there is one, is kept
// like a client's own commit. The caller must hold mu.
func (s *Sync) unmarkCopy(e *offsetEntry) {
	e.setCopy(false)
	e.setReason(NoSourceOffset, s.now())
	e.wasSynced = false
	e.comparedCycle = s.cycles
}

// stillMirrored reports which of the partitions' topics are still visible on the source. If a topic was deleted, or Lockstep lacks Describe
// on it, the coordinator returns no offsets for it. That looks like a deletion of the offsets. But the destination keeps the topic's
// records, and so must keep its offsets too.
//
// The Metadata request goes to the group's coordinator, because another broker may not know of the topic's deletion yet.
func (s *Sync) stillMirrored(ctx context.Context, group string, parts []*Partition) (map[string]bool, error) {
	if s.contact.down {
		return nil, errDeletionUnconfirmed
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	at, failed := s.src.findCoordinators(ctx, []string{group})
	for broker := range at {
		return sameTopics(ctx, s.src.cl.Broker(int(broker)), parts)
	}
	return nil, errors.Join(errDeletionUnconfirmed, failed[group])
}

// forgetGone frees the memory of a group's offsets that the source no longer has, once nothing is left to do for them. The caller must hold
// mu.
func (s *Sync) forgetGone(g *groupState) {
	g.entries = slices.DeleteFunc(g.entries, func(e offsetEntry) (forget bool) {
		// An offset is gone if three things are true: the source's last response omitted it, a comparison with the destination has
		// processed that, and the destination has no copy of it left to delete.
		gone := e.absent && e.reason == NoSourceOffset && !e.isCopy
		// The entry is still needed while a change from the source waits for the mirror to catch up (blocked), or while a failover has left
		// the offset to be written later (pending).
		waits := e.blocked || e.pending
		return gone && !waits
	})
	if len(g.entries) == 0 && g.reason == 0 {
		delete(s.groups, g.name)
	}
}
