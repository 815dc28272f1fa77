// Package completeness decides whether any records are missing when clients leave a cluster. It does no I/O.
//
// [Judge] goes through every topic and partition of that cluster. Each needs evidence that its copy is complete, or a reason why it stays
// behind. A zero value never counts as evidence. So the result says that nothing is missing only if the caller has examined everything.
package completeness

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// Evidence is the input of [Judge], which decides whether a switch loses records. It describes the topics of the cluster that the clients
// leave, and their copies on the other cluster.
type Evidence struct {
	// Listed means that the cluster has just listed its topics, and that Topics contains all of them.
	Listed bool
	Topics []Topic
	// MayHideTopics means that the list of topics was not confirmed by the brokers' log directories. The cluster may have further topics
	// that Lockstep's user may not describe.
	MayHideTopics bool
	// Hidden counts the topics that clients have written to, and that the cluster doesn't list for Lockstep's user.
	Hidden int
}

// Disposition says what a switch does with a topic of the cluster that the clients leave, such as moving it now, moving it later, or
// leaving it behind.
type Disposition uint8

// These are the dispositions.
const (
	Moves      Disposition = iota // the topic moves with this switch
	Moved                         // the topic belongs to a wave or a mirror whose clients are on the other cluster already
	MovesLater                    // the topic's wave is switched another time, or this switch moves the topic at a later step
	Unwanted                      // the topic is internal to the cluster, or its clients have deleted it on the other cluster
	Unselected                    // the configuration doesn't select the topic
)

// Topic holds the facts about one topic of the cluster that the clients leave, as input for the check that no records are missing. Name and
// Disposition are always required. The other fields are needed only if the topic moves with this switch, or has moved already.
type Topic struct {
	Name        string
	Disposition Disposition
	Partitions  []Partition // indexed by partition number; empty if the cluster could not describe the topic
	Gone        bool        // the topic has a copy, but the cluster doesn't list the original
	Denied      bool        // the topic is in the brokers' log directories, but Lockstep's user may not describe it
	New         bool        // the topic was created while the switch made clients wait
	// Replaced means that the copy is of an earlier topic with the same name. Warned means that the operator has been warned of that.
	Replaced, Warned bool
}

// Partition holds the facts about one partition of the cluster that the clients leave, and about its copy. These facts are input for the
// check that no records are missing.
type Partition struct {
	Read bool // Start, End and Grown are known
	// Start and End are the log's start and end offsets. Start only serves to recognise an empty log, so it is safe to give too low a
	// value.
	Start, End int64
	// Grown is the number of offsets that were appended after the fronts had begun to make requests wait, and their last writes had
	// finished.
	Grown         int64
	IsReverseCopy bool // the partition is itself mirrored from the cluster that the clients move to
	Waived        bool // a forced switch continues without this partition
	Copy          Copy
}

// Copy describes a partition's copy on the cluster that the clients move to: where the copy ends, and which records it may be missing.
type Copy struct {
	Exists      bool
	End         int64 // the first offset that is not copied
	Torn        bool  // the copy may be missing a part of a transaction, or the values of some keys
	Open        bool  // the copy leaves out transactions that were still open
	Oldest      Oldest
	SkipsOldest bool // the mirror was configured to skip the oldest records (topics.begin_at)
}

// Oldest says whether a partition's copy has the oldest records that the source still keeps: yes, no, or unknown. A switch uses it to
// report records that are missing at the beginning of a copy.
type Oldest uint8

// These are the results of the comparison.
const (
	// It is not known whether the copy has the source's oldest records. Either the two logs could not be compared, or the copy is missing
	// old records that may have expired. A retention setting alone is no evidence that they have.
	OldestUnknown Oldest = iota
	OldestKept           // the copy is missing no records, or only records that are known to be past the source's retention
	OldestLost
)

// Kind is a reason why records may be missing after a switch, such as a partition without a copy, or a copy that ends at another offset
// than its original.
type Kind uint8

// These are the kinds, the most serious first.
const (
	complete         Kind = iota
	Differs               // the copy and the original end at different offsets
	WrittenInFence        // the original has grown while the fronts made requests wait
	Uncopied              // the partition has no copy
	MovedUncopied         // the partition's wave has moved already, but the partition has records and no copy
	MovedThenWritten      // the partition's wave has moved already, and the copy is missing the newest records
	Replaced              // the copy is of an earlier topic with the same name
	Torn                  // the copy may be missing a part of a transaction, or the values of some keys
	Unread                // the original's log end could not be read
	Unlisted              // the cluster has not listed its topics

	// Waived means that a forced switch continues without the partition.
	//
	// Waived and the following kinds don't block a switch, because a later attempt would do no better, or because no record is lost.
	Waived
	Denied              // Lockstep's user may not describe the topic
	ReplacedWithWarning // like Replaced, but the operator has been warned
	Trimmed             // the copy is missing old records that the source still keeps
	Uncompared          // it is not known whether the copy has the source's oldest records
	Hidden
	Gone
	Empty // a topic that was created during the switch, and has neither records nor a copy
	Open

	// LeftOut and the following kinds result from the configuration and from Lockstep's rights. With these kinds, a switch still reports
	// that nothing is missing, but lists the exceptions.
	LeftOut
	OldestSkipped
	MaybeHidden // the cluster may have topics that Lockstep's user may not describe
	kinds
)

// Blocks reports whether a finding of this kind must keep a switch from moving the clients.
func (k Kind) Blocks() bool { return k < Waived }

// Result is the outcome of the check that no records are missing at a switch. It lists the topics and partitions whose copies could not be
// confirmed as complete, grouped by the reason.
type Result struct {
	judged bool
	found  [kinds][]partkey.Key // sorted; the partition is -1 for a whole topic
}

// Judge checks whether every partition in e is completely copied. The result lists each topic or partition whose copy can't be confirmed as
// complete.
func Judge(e Evidence) Result {
	r := Result{judged: true}
	add := func(k Kind, topic string, partition int) {
		if k != complete {
			r.found[k] = append(r.found[k], partkey.Of(topic, int32(partition)))
		}
	}
	if !e.Listed {
		add(Unlisted, "", -1)
	}
	if e.MayHideTopics {
		add(MaybeHidden, "", -1)
	}
	for range e.Hidden {
		add(Hidden, "", -1)
	}
	for _, t := range e.Topics {
		k, settled := t.judge()
		add(k, t.Name, -1)
		for n := 0; !settled && n < len(t.Partitions); n++ {
			if t.Disposition == Moved {
				add(t.Partitions[n].judgeMoved(), t.Name, n)
			} else {
				add(t.Partitions[n].judge(), t.Name, n)
			}
		}
	}
	for _, keys := range r.found {
		slices.SortFunc(keys, partkey.Compare)
	}
	return r
}

// judge returns the finding for the topic as a whole. If settled is false, the caller must check each partition.
func (t Topic) judge() (_ Kind, settled bool) {
	switch {
	case t.Disposition == MovesLater, t.Disposition == Unwanted:
		return complete, true
	case t.Disposition == Unselected:
		return LeftOut, true
	case t.Denied:
		return Denied, true
	case t.Gone:
		return Gone, true
	case t.Replaced && t.Warned:
		return ReplacedWithWarning, true
	case t.Replaced:
		return Replaced, true
	case len(t.Partitions) == 0:
		return Unread, true
	case t.New && !slices.ContainsFunc(t.Partitions, Partition.needsJudging):
		// The topic was created during the switch and has no records to lose, so its missing copy must not block the switch.
		return Empty, true
	}
	return complete, false
}

// needsJudging reports whether a partition must be checked for missing records, given that its topic was created during the switch. The
// check is skipped if the partition is known to be empty and doesn't exist on the other cluster.
func (p Partition) needsJudging() bool {
	mayHaveRecords := !p.Read || p.End > 0
	onBothClusters := p.IsReverseCopy || p.Copy.Exists
	return mayHaveRecords || onBothClusters
}

func (p Partition) judge() Kind {
	switch c := p.Copy; {
	case p.IsReverseCopy:
		return complete
	case p.Waived:
		return Waived
	case !c.Exists:
		return Uncopied
	case !p.Read:
		return Unread
	case c.End < p.End-p.Grown || c.End > p.End:
		return Differs
	case p.Grown > 0: // A producer bypasses the fronts. Even if the copy has its records so far, the switch won't move that producer.
		return WrittenInFence
	case c.Torn:
		return Torn
	case c.Oldest == OldestLost:
		return Trimmed
	case c.Oldest == OldestUnknown:
		return Uncompared
	case c.Open:
		return Open
	case c.SkipsOldest:
		return OldestSkipped
	}
	return complete
}

// judgeMoved checks a partition whose wave has moved already. The switch of that wave has checked the copy. So one question remains:
// whether the cluster that the clients have left has records beyond the end of the copy.
func (p Partition) judgeMoved() Kind {
	switch {
	case p.IsReverseCopy:
		return complete
	case !p.Read:
		return Unread
	case p.End <= p.Start, p.Copy.Exists && p.End <= p.Copy.End:
		return complete
	case p.Copy.Exists:
		return MovedThenWritten
	}
	return MovedUncopied
}

// Of returns the partitions that have a finding of a kind, sorted.
func (r Result) Of(k Kind) []partkey.Key { return r.found[k] }

// Topics returns the sorted names of the topics that have a finding of any of the given kinds.
func (r Result) Topics(of ...Kind) (names []string) {
	for _, k := range of {
		for _, key := range r.found[k] {
			names = append(names, key.Topic)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Complete reports whether everything that the configuration selects is completely copied.
func (r Result) Complete() bool {
	return r.judged && !slices.ContainsFunc(r.found[:LeftOut], func(keys []partkey.Key) bool { return len(keys) > 0 })
}
