package groups

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/groups/sharereset"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
)

// The source reports the start offset -1 for a share group's partition until the group has acknowledged a record in that partition. It also
// reports -1 when its share coordinator fails to respond. Neither case is a deletion, so a start offset that is already known is kept.
//
// If no start offset is known and the group's share.auto.offset.reset is "latest", Lockstep assumes a start offset. When the partition
// first appears among the group's offsets, Lockstep takes the partition's current end on the source. The partition appears there before it
// is assigned to members. So the assumed offset is not above the offset of the members' first fetch (M12).

// shareState holds the extra state for copying one share group's start offsets. It has the start offsets that Lockstep has assumed because
// the source had none yet. It also has the destination's start offsets in the broker's own numbering, which differs from the offsets that
// clients see.
type shareState struct {
	assumed  map[*Partition]int64 // the source's end offsets that are used in place of a missing start offset
	physical map[*Partition]int64 // the start offset that was last read from or written to the destination, in the broker's numbering
}

func (g *groupState) shares() *shareState {
	if g.starts == nil {
		g.starts = &shareState{assumed: map[*Partition]int64{}, physical: map[*Partition]int64{}}
	}
	return g.starts
}

// isAssumed reports whether Lockstep has only assumed a share group's start offset in e. If the source reports no start offset yet,
// Lockstep may use the partition's end in its place.
func (g *groupState) isAssumed(e *offsetEntry) bool {
	if g.starts == nil {
		return false
	}
	at, ok := g.starts.assumed[e.part]
	return ok && at == e.src.At
}

// resetConfigTTL is how long Lockstep remembers that a share group doesn't begin at the log's end, before it reads the group's config
// again.
const resetConfigTTL = 10 * time.Second

// fillStarts fills in a share group's missing start offsets in ts, the source's response to DescribeShareGroupOffsets. A missing offset is
// -1. It is replaced with the last known start offset. If none is known and the group begins at the log's end, that end is used instead.
// fillStarts returns the offsets for which it has used the log's end.
func (s *Sync) fillStarts(ctx context.Context, name string, ts []kmsg.OffsetFetchResponseGroupTopic, x syncPass) map[*Partition]int64 {
	blank := s.keepStarts(name, ts, x)
	topics := []string{}
	w := s.plan.getOrAdd(name)
	switch {
	case len(blank) == 0:
		return nil // Every partition has a start offset.
	case s.now().Before(w.notAtEndUntil) && !x.fenced:
		// A recent read of the group's config showed that the group doesn't begin at the end. The last sync of a switch (fenced) reads the
		// config again anyway, because no later sync could correct a mistake.
		return nil
	}

	atEnd, err := sharereset.AtEnd(ctx, s.src.cl, name)
	beginsElsewhere := err == nil && !atEnd
	if beginsElsewhere || errors.Is(err, kerr.GroupAuthorizationFailed) {
		// The log's end is used only if share.auto.offset.reset is known to be "latest". With any other setting, starting at the end would
		// skip records. If Lockstep has no right to read that config, the checks before a switch report the missing right.
		w.notAtEndUntil = s.now().Add(resetConfigTTL)
		return nil
	}
	var ends ask.ListedOffsets
	if err == nil {
		for p := range blank {
			topics = append(topics, p.Topic)
		}
		slices.Sort(topics)
		// The error is checked for each partition below.
		ends, _ = ask.Offsets(ctx, s.src.cl, logread.HighWatermark, slices.Compact(topics)...)
	}
	assumed := map[*Partition]int64{}
	for p, a := range blank {
		if end := ends.Of(p.Topic, p.Partition); err != nil || end.Err != nil {
			a.ErrorCode = kerr.CoordinatorNotAvailable.Code
		} else {
			a.Offset = end.Offset
			assumed[p] = end.Offset
		}
	}
	return assumed
}

// keepStarts replaces each start offset of -1 in ts with the start offset that was last read from the source. A start offset that was read
// before the partition's last failover is not used. keepStarts returns the partitions that are left without a start offset.
func (s *Sync) keepStarts(
	name string,
	ts []kmsg.OffsetFetchResponseGroupTopic,
	x syncPass,
) map[*Partition]*kmsg.OffsetFetchResponseGroupTopicPartition {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[name]
	blank := map[*Partition]*kmsg.OffsetFetchResponseGroupTopicPartition{}
	for i := range ts {
		for j := range ts[i].Partitions {
			a := &ts[i].Partitions[j]
			p := s.find(ts[i].Topic, a.Partition)
			if p == nil || !x.acceptsCommits(p) || a.ErrorCode != 0 {
				continue
			}
			var e *offsetEntry
			if g != nil && g.share {
				e = g.entry(p)
			}

			startKnown := e != nil && e.read.At >= 0 && !e.outdated
			switch {
			case a.Offset == -1 && startKnown:
				a.Offset = e.read.At // A start offset of -1 is not a deletion, so the previously read offset stays.
			case a.Offset == -1:
				blank[p] = a
			case e == nil || g.starts == nil:
				// The source reports a start offset. Lockstep has never substituted the log's end for it, so there is nothing to clean up.
			case g.isAssumed(e) && a.Offset != e.src.At:
				// The source reports a real start offset now. But e.src still holds the log's end, which Lockstep had assumed in its place.
				// The mark as assumed must stay until the real offset becomes ready to be copied and replaces e.src.
			default:
				delete(g.starts.assumed, p)
			}
		}
	}
	return blank
}

// decideAssumed handles a share group's start offset that Lockstep has only assumed, because the source has reported none. An assumed
// offset never replaces a start offset that the destination has. It is also not written until the mirror has reached it. Lockstep would
// have to write the copy's end instead, and too low a start offset is worse than none. In all other cases ok is false, and the caller
// treats the offset like a reported one.
func decideAssumed(e *offsetEntry) (_ Decision, ok bool) {
	switch b := &e.part.bounds; {
	case e.dst.At >= 0:
		return Decision{To: e.dst, Reason: Synced}, true
	case !b.Final && !b.FailedOver && b.Position < e.src.At:
		return Decision{Reason: EndBehind}, true
	}
	return Decision{}, false
}
