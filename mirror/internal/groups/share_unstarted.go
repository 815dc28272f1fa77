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

// A source lists a share group's partition with the start -1 until the group has acknowledged a record there, and also
// when its share coordinator fails to answer. Neither is a deletion. So a known start stays, and a group that begins at
// the log's end gets the end that the source has when the partition is first listed. That comes before the members are
// assigned the partition, so it is not above the start that their first fetch chooses (M12).

// shareState is what only a share group needs.
type shareState struct {
	assumed  map[*Part]int64 // the source's ends that stand for a start
	physical map[*Part]int64 // the start that was last seen or set on the destination
}

func (g *group) shares() *shareState {
	if g.starts == nil {
		g.starts = &shareState{assumed: map[*Part]int64{}, physical: map[*Part]int64{}}
	}
	return g.starts
}

// assumes reports whether the source's offset of an entry is only assumed.
func (g *group) assumes(e *entry) bool {
	if g.starts == nil {
		return false
	}
	at, ok := g.starts.assumed[e.part]
	return ok && at == e.src.At
}

// resetLife is how long a group is taken not to begin at the end, before the source is asked again.
const resetLife = 10 * time.Second

// fillStarts replaces the start offsets of -1 in the source's response, and returns those for which it has assumed the log's end.
func (s *Sync) fillStarts(ctx context.Context, name string, ts []kmsg.OffsetFetchResponseGroupTopic, x pass) map[*Part]int64 {
	blank := s.keepStarts(name, ts, x)
	topics := []string{}
	w := s.plan.watch(name)
	switch {
	case len(blank) == 0:
		return nil // Every partition has a start.
	case s.now().Before(w.notAtEnd) && !x.fenced:
		// The group's config has lately said that it doesn't begin at the end. The last sync of a switch (fenced) asks again all the
		// same, because no later one can correct it.
		return nil
	}

	atEnd, err := sharereset.AtEnd(ctx, s.src.cl, name)
	beginsElsewhere := err == nil && !atEnd
	if beginsElsewhere || errors.Is(err, kerr.GroupAuthorizationFailed) {
		// The log's end is the right start only if share.auto.offset.reset is known to say so, and would otherwise skip records.
		// If the user may not read that config, the checks before a switch name the missing right.
		w.notAtEnd = s.now().Add(resetLife)
		return nil
	}
	var ends ask.Listed
	if err == nil {
		for p := range blank {
			topics = append(topics, p.Topic)
		}
		slices.Sort(topics)
		ends, _ = ask.Offsets(ctx, s.src.cl, logread.HighWatermark, slices.Compact(topics)...) // each partition has its own error
	}
	assumed := map[*Part]int64{}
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

// keepStarts puts the known starts in the place of -1, and returns the partitions that have none. In an entry, read is the newest start
// from the source, and is outdated if a failover came after it. It becomes src, which is copied, when the group's output is mirrored.
func (s *Sync) keepStarts(
	name string,
	ts []kmsg.OffsetFetchResponseGroupTopic,
	x pass,
) map[*Part]*kmsg.OffsetFetchResponseGroupTopicPartition {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[name]
	blank := map[*Part]*kmsg.OffsetFetchResponseGroupTopicPartition{}
	for i := range ts {
		for j := range ts[i].Partitions {
			a := &ts[i].Partitions[j]
			p := s.find(ts[i].Topic, a.Partition)
			if p == nil || !x.follows(p) || a.ErrorCode != 0 {
				continue
			}
			var e *entry
			if g != nil && g.share {
				e = g.entry(p)
			}

			startKnown := e != nil && e.read.At >= 0 && !e.outdated
			switch {
			case a.Offset == -1 && startKnown:
				a.Offset = e.read.At // A start of -1 is no deletion, so the one that was read before stays.
			case a.Offset == -1:
				blank[p] = a
			case e == nil || g.starts == nil:
				// The source tells a start, and no assumed one has to be forgotten.
			case g.assumes(e) && a.Offset != e.src.At:
				// The source tells a real start now. But src still is the assumed one, and must not pass for real until it is replaced.
			default:
				delete(g.starts.assumed, p)
			}
		}
	}
	return blank
}

// decideAssumed decides about an assumed start, unless the usual rule applies. Any start that the destination has is
// better, and a start that the end here would lower is worse than none.
func decideAssumed(e *entry) (_ Decision, ok bool) {
	switch b := &e.part.bounds; {
	case e.dst.At >= 0:
		return Decision{To: e.dst, Reason: Synced}, true
	case !b.Exact && !b.Local && b.Position < e.src.At:
		return Decision{Reason: EndBehind}, true
	}
	return Decision{}, false
}
