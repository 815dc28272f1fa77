package gates

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// shortFill is how long fills may take on idle brokers, if a switch is to wait for them.
const shortFill = 2 * time.Minute

// SameOffsets says whether the topics of a mirror with same_offsets can later be detached with their offsets. Until the
// switch, one that can't may still be mirrored anew.
func SameOffsets(view *ledger.View, mirror string) switchover.Gate {
	var filling, unfilled, mending, behind, tight []string
	var left, most int64
	kept := ""
	for _, p := range view.All() {
		if p.Record == nil || p.Record.Mirror != mirror || ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if p.Log.Open() == nil && deletenote.Orphan(view, p.Topic) != nil {
			continue // its fill has ended with the source's topic, of which another gate warns
		}
		note := view.Fill(p.Topic, p.Partition)
		switch lead, known := p.Lead(); {
		case note.InProgress(p) && note.Target > 0:
			filling = append(filling, p.Topic)
			left = left + note.Target - note.Reached
			most = max(most, note.Target-note.Reached)
		case note == nil && p.Log.Open() == nil && p.Record.State == epoch.StateLogAlignment:
			filling = append(filling, p.Topic) // its fill may turn out too long for the clients' pause
		case !known:
		case !view.FilledForDetach(p.Topic):
			unfilled = append(unfilled, p.Topic)
		case note.AwaitsRoom(p.Log.Open(), lead):
			mending = append(mending, p.Topic)
		case lead < 0 && deletenote.Of(view, p.Topic).CopyGone():
			filling = append(filling, p.Topic) // the operator has just had it copied again
		case lead < 0:
			behind = append(behind, p.Topic)
			if note != nil && note.NoRecopyReason != "" {
				kept = "; Lockstep doesn't do that by itself for " + partitionName(p.Topic, p.Partition) + ", because " + note.NoRecopyReason
			}
		case note.LowOnRoom(lead):
			tight = append(tight, p.Topic)
		}
	}
	f := findings{name: "same offsets"}
	recopy := func(topics []string) string {
		return f.named.Sprintf("%s", problem.Run("recopy").Each("--topic", slices.Compact(slices.Sorted(slices.Values(topics)))...))
	}
	if len(behind) > 0 {
		f.no(some("topic", behind)+" had more holes than there was room for, so a detach would change the offsets",
			recopy(behind)+" makes a new copy with room"+kept)
	}
	if len(mending) > 0 {
		f.notYet("Lockstep has yet to make room for the first holes in "+some("topic", mending),
			"a switch waits for that; if it lasts, run "+recopy(mending))
	}
	if len(filling) > 0 {
		progress := f.named.Sprintf("%s shows the progress, or why there is none", problem.Run("status"))
		text := someThat("topic", filling, "is", "are") + " still being filled"
		if fill.Usual(fill.AtOnce).Takes(left, most) <= shortFill {
			f.notYet(text, "a switch waits for that; "+progress)
		} else {
			f.no(text, progress)
		}
	}
	if len(unfilled) > 0 {
		f.warn(someThat("topic", unfilled, "was", "were")+" mirrored without same_offsets, so a detach would change the offsets",
			f.named.Sprintf("copy each again, as with %s", problem.Run("recopy --topic", slices.Min(unfilled))))
	}
	if len(tight) > 0 {
		f.warn(someThat("topic", tight, "has", "have")+" little room for holes left", "switch soon, because none is used up afterwards")
	}
	f.shifted(view, mirror)
	f.well = "all topics can be detached without stopping their clients"
	return f.gate()
}

// someThat is like some, and adds the form of a verb that fits. names must not be empty.
func someThat(noun string, names []string, one, several string) string {
	if slices.Min(names) == slices.Max(names) {
		return some(noun, names) + " " + one
	}
	return some(noun, names) + " " + several
}
