package verdict

import "github.com/lockstep-kafka/lockstep/internal/ledger/fate"

// KindTopicDeleted is the kind of a trouble with a topic that was deleted on one of the two clusters.
const KindTopicDeleted = "topic_deleted"

// Orphaned describes a topic that the source has deleted. It blocks nothing, because the other topics can fail over.
func Orphaned(f *fate.Fate) Trouble {
	keep, drop := "lockstep failover --topic "+f.Topic, "`lockstep delete --topic "+f.Topic+"`"
	t := Trouble{
		Kind: KindTopicDeleted, Title: "deleted on the source", Cause: "its records stay here, read-only, and it would be back after a failover",
		Remedy: "Drop it with " + drop + ", or keep it and open it for writes.", Command: keep,
	}
	if f.Again {
		t.Title = "deleted and created again on the source"
		t.Cause = "the old records stay here, and a failover would lose all records of the new topic, which is not mirrored"
		t.Remedy = "Drop the old topic and mirror the new one with " + drop + ", or keep the old one and open it for writes."
	}
	if f.Error != "" {
		t.Cause += "; " + f.Error
	}
	return t
}

// Lost describes a topic whose copy was deleted on the destination while it was mirrored.
func Lost(f *fate.Fate) Trouble {
	return Trouble{
		Kind: KindTopicDeleted, Blocks: true, Title: "deleted on the destination", Cause: "somebody has deleted the copy at the destination's brokers",
		Remedy: "Lockstep copies it again as soon as the source answers. If the source is gone for good, give the topic up.", Command: "lockstep delete --topic " + f.Topic,
	}
}
