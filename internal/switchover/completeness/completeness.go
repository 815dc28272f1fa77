// Package completeness decides whether nothing is missing when clients leave a cluster. It does no I/O.
//
// [Judge] goes through every topic and partition of that cluster. Each needs a proof that its copy is whole, or a reason why it
// stays behind. The zero value of each type proves nothing, so whatever a caller has not looked at takes the assurance away.
package completeness

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// Evidence is what is known of the cluster that clients leave, and of its copies.
type Evidence struct {
	// Listed says that Topics has all that the cluster has just listed.
	Listed bool
	Topics []Topic
	// Partly says that the brokers have not proved the list, so they may hide further topics from Lockstep's user.
	Partly bool
	// Hidden counts the topics that clients have written to, and that the cluster doesn't list for Lockstep's user.
	Hidden int
}

// Place says what becomes of a topic.
type Place uint8

// These are the places.
const (
	Moves      Place = iota // it goes with these clients
	Moved                   // it belongs to a wave or a mirror whose clients are on the other cluster already
	Later                   // it has another turn: with a wave that stays, or at a later step of this switch
	Unwanted                // it is the cluster's own, or its clients have deleted it on the other one
	Unselected              // the configuration leaves it out
)

// Topic is a topic of that cluster. Only one that Moves or has Moved needs more than its name.
type Topic struct {
	Name       string
	Place      Place
	Partitions []Partition // by number; none if the cluster could not describe the topic
	Gone       bool        // it has a copy, but the cluster doesn't list it
	Denied     bool        // it is in the brokers' log directories, but Lockstep's user may not describe it
	New        bool        // it was created while the clients were held back
	// Replaced says that the copy is of an earlier topic of this name, and Foretold that the operator has been warned of that.
	Replaced, Foretold bool
}

// Partition is one of its partitions.
type Partition struct {
	Read       bool  // the next three fields are known
	Start, End int64 // of the log; Start may be too low
	Grown      int64 // the offsets that it has got since the fronts passed their last write on
	Echo       bool  // it is itself a copy of the partition that the clients will find
	Waived     bool  // a forced switch goes on without it
	Copy       Copy
}

// Copy is what the other cluster has of a partition.
type Copy struct {
	Exists bool
	End    int64 // the first offset that it lacks
	Torn   bool  // it may lack a part of a transaction, or values of keys
	Open   bool  // transactions without a marker were left out
	Oldest Oldest
	Begun  bool // it was told to leave out the oldest records
}

// Oldest says whether a copy has the oldest records that its original keeps.
type Oldest uint8

// These are the answers.
const (
	OldestUnknown Oldest = iota // the comparison has failed, or nothing but a setting would explain the difference
	OldestKept                  // it lacks none, or only records that are proved to be past the original's retention
	OldestLost
)

// Kind says why a topic or a partition is not proved whole.
type Kind uint8

// These are the kinds, the gravest first.
const (
	whole    Kind = iota
	Differs       // the copy ends elsewhere than the original
	Written       // the original has grown behind the fence
	Uncopied      // it has no copy
	Stranded      // it has records without a copy, and its wave has moved
	Late          // the same, but a copy has the earlier records
	Replaced      // see [Topic]
	Torn          // see [Copy]
	Unread        // its end is not known
	Unlisted      // the cluster has not listed its topics

	// A later attempt would do no better with these, or they cost no record.
	Waived
	Denied     // see [Topic]
	Outlived   // Replaced and Foretold
	Trimmed    // see [OldestLost]
	Uncompared // see [OldestUnknown]
	Hidden
	Gone
	Empty // a New topic without records and without a copy
	Open

	// The configuration and the rights ask for these, so they only narrow the assurance.
	LeftOut
	Begun
	Unseen // see [Evidence.Partly]
	kinds
)

// Blocks reports whether a switch that has not decided yet must not go on.
func (k Kind) Blocks() bool { return k < Waived }

// Result is what [Judge] has found.
type Result struct {
	judged bool
	found  [kinds][]partkey.Key // sorted; the partition is -1 for a whole topic
}

// Judge gives the assurance, or names all that stands against it.
func Judge(e Evidence) Result {
	r := Result{judged: true}
	add := func(k Kind, topic string, partition int) {
		if k != whole {
			r.found[k] = append(r.found[k], partkey.Of(topic, int32(partition)))
		}
	}
	if !e.Listed {
		add(Unlisted, "", -1)
	}
	if e.Partly {
		add(Unseen, "", -1)
	}
	for range e.Hidden {
		add(Hidden, "", -1)
	}
	for _, t := range e.Topics {
		k, settled := t.judge()
		add(k, t.Name, -1)
		for n := 0; !settled && n < len(t.Partitions); n++ {
			if t.Place == Moved {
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

// judge leaves a topic to its partitions unless settled is true.
func (t Topic) judge() (_ Kind, settled bool) {
	switch {
	case t.Place == Later, t.Place == Unwanted:
		return whole, true
	case t.Place == Unselected:
		return LeftOut, true
	case t.Denied:
		return Denied, true
	case t.Gone:
		return Gone, true
	case t.Replaced && t.Foretold:
		return Outlived, true
	case t.Replaced:
		return Replaced, true
	case len(t.Partitions) == 0:
		return Unread, true
	case t.New && !slices.ContainsFunc(t.Partitions, Partition.needsJudging):
		// The topic was created during the switch and has no records to lose, so its missing copy must not block the switch.
		return Empty, true
	}
	return whole, false
}

// needsJudging reports whether a partition of a new topic is anything but empty and without a copy.
func (p Partition) needsJudging() bool {
	mayHaveRecords := !p.Read || p.End > 0
	onBothClusters := p.Echo || p.Copy.Exists
	return mayHaveRecords || onBothClusters
}

func (p Partition) judge() Kind {
	switch c := p.Copy; {
	case p.Echo:
		return whole
	case p.Waived:
		return Waived
	case !c.Exists:
		return Uncopied
	case !p.Read:
		return Unread
	case c.End < p.End-p.Grown || c.End > p.End:
		return Differs
	case p.Grown > 0: // even if the copy has those records, their producer goes on
		return Written
	case c.Torn:
		return Torn
	case c.Oldest == OldestLost:
		return Trimmed
	case c.Oldest == OldestUnknown:
		return Uncompared
	case c.Open:
		return Open
	case c.Begun:
		return Begun
	}
	return whole
}

// judgeMoved asks only for records that the other cluster lacks. The switch of that wave has judged the copy itself.
func (p Partition) judgeMoved() Kind {
	switch {
	case p.Echo:
		return whole
	case !p.Read:
		return Unread
	case p.End <= p.Start, p.Copy.Exists && p.End <= p.Copy.End:
		return whole
	case p.Copy.Exists:
		return Late
	}
	return Stranded
}

// Of returns the partitions that have a finding of a kind, sorted.
func (r Result) Of(k Kind) []partkey.Key { return r.found[k] }

// Topics returns the topics that have a finding of some kinds, sorted.
func (r Result) Topics(of ...Kind) (names []string) {
	for _, k := range of {
		for _, key := range r.found[k] {
			names = append(names, key.Topic)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Whole reports whether nothing is missing of what the configuration selects.
func (r Result) Whole() bool {
	return r.judged && !slices.ContainsFunc(r.found[:LeftOut], func(keys []partkey.Key) bool { return len(keys) > 0 })
}
