package gates

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// excludeDeletedTopics removes the topics that the source has deleted from the selection that the gates check, and remembers them in
// s.orphans.
func (s *checker) excludeDeletedTopics() {
	if s.Orphan == nil {
		return
	}
	selected := s.Topic
	s.orphans = map[string]*deletenote.Deletion{}
	for _, p := range s.Ledger.All() {
		if p.Partition == 0 && selected(p.Topic) {
			if f := s.Orphan(p.Topic); f != nil && f.Mirror == s.Mirror {
				s.orphans[p.Topic] = f
			}
		}
	}
	s.Topic = func(topic string) bool { return selected(topic) && s.orphans[topic] == nil }
}

// createdAgain reports whether the source lists a new topic under the name of a deleted topic. The mirror records that in the ledger only
// when it next syncs the topics.
func (s *checker) createdAgain(deleted *deletenote.Deletion) bool {
	id := ledger.ID(s.src.meta.Topics[deleted.Topic].ID)
	return !id.IsZero() && !deleted.SourceID.IsZero() && id != deleted.SourceID
}

// checkDeletedTopics warns of the topics that the source has deleted. It refuses the switch if the source has a new topic of the same name
// whose records would stay behind. The other gates skip deleted topics.
func (s *checker) checkDeletedTopics(f *findings) {
	type kind struct{ again, follows, lost bool }
	by := map[kind][]string{}
	var unrecorded, archiving []string
	for topic, o := range s.orphans {
		if !o.Recreated && s.createdAgain(o) {
			unrecorded = append(unrecorded, topic)
			continue
		}
		if deletenote.IsHidden(s.Ledger, topic) {
			// Clients won't find a hidden copy. It matters only while it keeps a new topic from being mirrored.
			if o.Recreated {
				archiving = append(archiving, topic)
			}
			continue
		}
		after := s.Config.Topics.DeleteAfter.Std()
		k := kind{again: o.Recreated, lost: o.Cause == deletenote.Disaster}

		// Decide whether the switch deletes the topic's copy too (k.follows). That requires the setting topics.delete_after. In addition,
		// either the configured time must have passed, or a client must have deleted the topic through a front.
		//
		// If many topics have vanished from the source at once (k.lost), the copy is always kept. That may be an accident, and the copy may
		// be all that is left.
		mayFollow := after > 0 && !k.lost
		k.follows = mayFollow && (o.Cause == deletenote.ByClient || time.Since(o.At) >= after)
		by[k] = append(by[k], topic)
		if o.Recreated {
			f.replaced = append(f.replaced, topic)
		}
	}
	if len(unrecorded) > 0 {
		// The source has re-created these topics, but the ledger doesn't show that yet. Refuse for now, or the switch would notice it only
		// while clients wait.
		f.refuseForNow("the source has just created "+some("topic", unrecorded)+" again", "check again in a moment")
	}
	if len(archiving) > 0 {
		f.refuseForNow("the source has created "+some("topic", archiving)+" again, and the old records are still being archived",
			f.commands.Sprintf("wait, or give the old records up with %s", problem.Run("delete --topic", slices.Min(archiving))))
	}
	for _, k := range []kind{{lost: true}, {lost: true, again: true}, {}, {again: true}, {follows: true}, {follows: true, again: true}} {
		topics := by[k]
		if len(topics) == 0 {
			continue
		}
		name := some("topic", topics)
		first := slices.Min(topics)
		keep := f.commands.Sprintf("%s keeps it", problem.Run("failover --topic", first))
		drop := f.commands.Sprintf("%s", problem.Run("delete --topic", first))
		switch {
		case k.lost && k.again:
			f.refuse("the source has lost "+name+" and uses the name again, so clients would get the old records and lose the new ones",
				"save the new records if you need them, and then --force goes on with the old ones")
		case k.lost:
			f.warn("the source has lost "+name+", and the switch brings clients to the records that are kept here",
				f.commands.Sprintf("%s says more", problem.Run("status")))
		case k.follows && k.again:
			f.warn(name+" was deleted and created again on the source, so the switch deletes the copy and makes a new one, while clients wait", keep)
		case k.follows:
			f.warn(name+" was deleted on the source, so the switch deletes it here too", keep)
		case k.again:
			f.refuse(name+" was deleted and created again on the source, so clients would get the old one and lose the new one's records",
				drop+" mirrors the new one instead, and --force goes on with the old one")
		default:
			f.warn(name+" was deleted on the source, and would be back with its old records", drop+" drops it, and "+keep)
		}
	}
}

// checkKeptRecords warns of the partitions whose copies keep old records that the source has deleted.
func (s *checker) checkKeptRecords(f *findings) {
	var names []string
	for _, p := range s.parts {
		if lossnote.KeptRecords(s.Ledger, p.Record) != nil {
			names = append(names, partitionName(p.Topic, p.Partition))
		}
	}
	if len(names) > 0 {
		f.warn("the source has lost the old records of "+some("partition", names)+", and the switch brings clients to those that are kept here",
			f.commands.Sprintf("%s says more", problem.Run("status")))
	}
}
