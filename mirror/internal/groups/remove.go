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

var errSourceAway = errors.New("the source does not confirm that the offset is gone")

// remove deletes the offsets of a job that the source no longer has.
func (s *Sync) remove(ctx context.Context, j job, x pass) {
	var parts []*Part
	for _, i := range j.gone {
		if p := j.g.entries[i].part; s.mayWrite(p) {
			parts = append(parts, p)
		}
	}
	if len(parts) == 0 || ctx.Err() != nil {
		return
	}

	same, err := s.stillMirrored(ctx, j.g.name, parts)
	why := NoAnswer
	doomed := kadm.TopicsSet{}
	for _, p := range parts {
		if err == nil && same[p.Topic] {
			doomed.Add(p.Topic, p.Partition)
		}
	}
	if len(doomed) > 0 {
		// As with a commit, a stop waits for the answer.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askLimit)
		defer cancel()
		w := s.plan.watched[j.g.name]
		whole := w == nil || w.offsets == 0
		if j.g.share {
			err = groupdelete.ShareOffsets(ctx, s.dst.cl, j.g.name, doomed.Topics(), whole)
		} else {
			err = groupdelete.Offsets(ctx, s.dst.cl, j.g.name, doomed, whole, func(none kadm.Offsets) error {
				var list []groupCommit
				none.Each(func(o kadm.Offset) {
					list = append(list, groupCommit{Key: partkey.Of(o.Topic, o.Partition), Offset: noOffset})
				})
				return cmp.Or(s.commitAsAnybody(ctx, j.g.name, list, x)...)
			})
		}
		why = commitReason(err)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range parts {
		e := j.g.entry(p)
		if err != nil {
			e.mark(why, s.now())
			j.g.err = err.Error()
			continue
		}
		if same[p.Topic] {
			e.dst = noOffset
		}
		s.letGo(e)
	}
	if err == nil && len(doomed) > 0 {
		s.log.Info("the source no longer has offsets of a group, so they are deleted here too",
			"group", j.g.name, "topics", doomed.Topics())
	}
}

// letGo notes that whatever stands here for an offset is no copy of the source's any more. mu is held.
func (s *Sync) letGo(e *entry) {
	e.claim(false)
	e.mark(Null, s.now())
	e.ours = false
	e.looked = s.cycles
}

// stillMirrored reports which topics the source still has and shows. A coordinator also tells no offsets of a topic that
// was deleted, or that the user may not describe. The records of such a topic stay here, and so must its offsets. The
// coordinator itself is asked, because another broker may not know of the deletion yet.
func (s *Sync) stillMirrored(ctx context.Context, group string, parts []*Part) (map[string]bool, error) {
	if s.contact.down {
		return nil, errSourceAway
	}
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	at, failed := s.src.locate(ctx, []string{group})
	for broker := range at {
		return sameTopics(ctx, s.src.cl.Broker(int(broker)), parts)
	}
	return nil, errors.Join(errSourceAway, failed[group])
}

// forgetGone frees the memory of a group's offsets that the source no longer has, once nothing is left to do for them. mu is held.
func (s *Sync) forgetGone(g *group) {
	g.entries = slices.DeleteFunc(g.entries, func(e entry) (forget bool) {
		// The source's last response left the offset out (absent), a comparison has taken that in (Null), and no copy is left here to
		// be deleted (follows).
		gone := e.absent && e.reason == Null && !e.follows
		// A change still waits for records to be mirrored (held), or a failover has left the offset to be written later (owed).
		waits := e.held || e.owed
		return gone && !waits
	})
	if len(g.entries) == 0 && g.reason == 0 {
		delete(s.groups, g.name)
	}
}
