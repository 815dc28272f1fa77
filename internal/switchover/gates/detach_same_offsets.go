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

// shortFill is how long a switch is prepared to wait for unfinished fills. If their estimated duration is longer, the switch is refused.
// The estimate assumes idle brokers.
const shortFill = 2 * time.Minute

// SameOffsets returns the gate for a mirror with same_offsets. The gate checks whether the topics can later be detached without a change of
// their offsets. Wrong offsets are repaired by copying the topic again, which is possible only while the clients are still on the source.
func SameOffsets(view *ledger.View, mirror string) switchover.Gate {
	var filling, unfilled, awaitingRoom, behind, lowOnRoom []string
	var left, most int64
	kept := ""
	for _, p := range view.All() {
		if p.Record == nil || p.Record.Mirror != mirror || ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if p.Log.Open() == nil && deletenote.Orphan(view, p.Topic) != nil {
			continue // the source has deleted the topic, which ended the fill; another gate warns of that
		}
		note := view.Fill(p.Topic, p.Partition)
		switch lead, known := p.Lead(); {
		case note.InProgress(p) && note.Target > 0:
			filling = append(filling, p.Topic)
			left = left + note.Target - note.Reached
			most = max(most, note.Target-note.Reached)
		case note == nil && p.Log.Open() == nil && p.Record.State == epoch.StateLogAlignment:
			filling = append(filling, p.Topic) // the fill has not begun, and may take longer than clients can wait
		case !known:
		case !view.FilledForDetach(p.Topic):
			unfilled = append(unfilled, p.Topic)
		case note.AwaitsRoom(p.Log.Open(), lead):
			awaitingRoom = append(awaitingRoom, p.Topic)
		case lead < 0 && deletenote.Of(view, p.Topic).CopyGone():
			filling = append(filling, p.Topic) // the operator has just ordered a new copy of the topic
		case lead < 0:
			behind = append(behind, p.Topic)
			if note != nil && note.NoRecopyReason != "" {
				kept = "; Lockstep doesn't do that by itself for " +
					partitionName(p.Topic, p.Partition) + ", because " + note.NoRecopyReason
			}
		case note.LowOnRoom(lead):
			lowOnRoom = append(lowOnRoom, p.Topic)
		}
	}
	f := findings{name: "same offsets"}
	recopy := func(topics []string) string {
		return f.commands.Sprintf("%s", problem.Run("recopy").Each("--topic", slices.Compact(slices.Sorted(slices.Values(topics)))...))
	}
	if len(behind) > 0 {
		f.refuse(some("topic", behind)+" had more holes than there was room for, so a detach would change the offsets",
			recopy(behind)+" makes a new copy with room"+kept)
	}
	if len(awaitingRoom) > 0 {
		f.refuseForNow("Lockstep has yet to make room for the first holes in "+some("topic", awaitingRoom),
			"a switch waits for that; if it lasts, run "+recopy(awaitingRoom))
	}
	if len(filling) > 0 {
		progress := f.commands.Sprintf("%s shows the progress, or why there is none", problem.Run("status"))
		text := someWithVerb("topic", filling, "is", "are") + " still being filled"
		if fill.UsualSpeed(fill.MaxConcurrent).Duration(left, most) <= shortFill {
			f.refuseForNow(text, "a switch waits for that; "+progress)
		} else {
			f.refuse(text, progress)
		}
	}
	if len(unfilled) > 0 {
		f.warn(someWithVerb("topic", unfilled, "was", "were")+" mirrored without same_offsets, so a detach would change the offsets",
			f.commands.Sprintf("copy each again, as with %s", problem.Run("recopy --topic", slices.Min(unfilled))))
	}
	if len(lowOnRoom) > 0 {
		f.warn(someWithVerb("topic", lowOnRoom, "has", "have")+" little room for holes left",
			"switch soon, because none is used up afterwards")
	}
	f.warnOfShiftedOffsets(view, mirror)
	f.okText = "all topics can be detached without stopping their clients"
	return f.gate()
}

// someWithVerb is like some, but appends the singular or the plural form of a verb. names must not be empty.
func someWithVerb(noun string, names []string, one, several string) string {
	if slices.Min(names) == slices.Max(names) {
		return some(noun, names) + " " + one
	}
	return some(noun, names) + " " + several
}
