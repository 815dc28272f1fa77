package zeroloss

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
)

// Cause says why a topic is not protected, or why its loss is not known.
type Cause string

// These are the causes.
const (
	Lifted      Cause = "lifted"       // the hold is lifted
	Behind      Cause = "behind"       // it has not caught up since the hold began
	NoKey       Cause = "no_key"       // a front's file lacks the key
	Unconfirmed Cause = "unconfirmed"  // a front has not said that it holds the topic
	Acks1       Cause = "acks_1"       // a front is not known to hold the answers to acks=1
	Garbled     Cause = "garbled"      // an entry that may be a lift can't be read
	Unread      Cause = "unread"       // the journal can't be read
	Unheard     Cause = "unheard"      // the source's ledger, which would have a lift, can't be read
	NotBegun    Cause = "not_begun"    // the terms are not in force
	MayGoOn     Cause = "may_go_on"    // a front that did not answer may have gone on without the destination
	NotKept     Cause = "not_complete" // the partition has not failed over, or lacks older records
)

// Topic says whether a topic is protected. It is if Cause is empty.
type Topic struct {
	Name      string `json:"topic"`
	Protected bool   `json:"protected"`
	Cause     Cause  `json:"cause,omitempty"`
	Front     string `json:"instance,omitempty"` // that the cause is about
}

// Others is what a judge knows beside the journal.
type Others struct {
	Lift       Lift            // by the source's ledger, as last read
	Registered map[string]bool // as in [Upkeep]
	Garbled    bool            // an entry of that ledger that may be a lift can't be read
	Weak       string          // see [State.Weakest]
	// Listed has the number of partitions of each topic that a report must speak of, whether or not the journal knows them.
	Listed map[string]int32
}

// judge answers whether all that fronts have released of a partition is safe, provided that they know of no further lift.
type judge struct {
	*State
	all  Topic  // a cause that applies to all
	last string // the front that has seen least
	seen int64
	weak string
}

func (s *State) judge(o Others) judge {
	j := judge{State: s, seen: s.At, weak: o.Weak}
	if o.Garbled {
		j.all = Topic{Cause: Garbled}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Fronts)) {
		if w := s.Fronts[id]; w.Loose {
			j.all = Topic{Cause: NoKey, Front: id}
		} else if w.Seen < j.seen {
			j.last = id
			j.seen = w.Seen
		}
	}
	for _, id := range slices.Sorted(maps.Keys(o.Registered)) {
		if !o.Registered[id] {
			j.all = Topic{Cause: NoKey, Front: id}
		}
	}
	if o.Lift.Join(s.Heard).After(s.Ended) {
		j.all = Topic{Cause: Lifted}
	}
	return j
}

func (j judge) of(p *Part) Topic {
	switch {
	case j.all.Cause != "":
		return j.all
	case p.Behind || j.From == 0:
		return Topic{Cause: Behind} // Fronts don't hold the partition yet.
	case j.seen < max(j.From, p.From):
		return Topic{Cause: Unconfirmed, Front: j.last} // A slow front may still acknowledge records that the copy lacks.
	case p.Upto < max(j.Need, p.Need, j.Weak, 1):
		return Topic{Cause: Behind} // The copy may still lack what fronts have released without the hold (Z6).
	case j.weak != "":
		return Topic{Cause: Acks1, Front: j.weak}
	}
	return Topic{Protected: true}
}

// Topics returns the topics that the terms cover and the journal knows of, sorted.
func (s *State) Topics(o Others) []Topic {
	j := s.judge(o)
	by := map[string]Topic{}
	for k, p := range s.Each {
		t := j.of(p)
		if was, ok := by[k.Topic]; !ok || t.Cause > was.Cause {
			t.Name = k.Topic
			by[k.Topic] = t
		}
	}
	return slices.SortedFunc(maps.Values(by), func(a, b Topic) int { return cmp.Compare(a.Name, b.Name) })
}

// Kept is what a failover has kept of a partition.
type Kept struct {
	End  int64       // the first offset that is not there
	Open []epoch.Txn // the transactions that were left out
	Torn bool        // a further transaction may be there only in part
}

// Loss names a partition that lacks records of which clients were told.
type Loss struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"` // the first offset that is missing
	// To is the last one that is known to be missing. The rest of its batch is missing too.
	To int64 `json:"to"`
}

// Report says what a failover has lost of the topics that are to be protected. Each is Whole, or else Lost or Unknown or both.
type Report struct {
	// Whole are the topics of which the destination has all that fronts have acknowledged or shown.
	Whole []string `json:"whole"`
	// Conditional says that this holds unless the hold was lifted and the destination has not heard of it.
	Conditional bool `json:"conditional"`
	// Undecided are those among them that had transactions without a marker. A commit is not held, so it may have been
	// acknowledged.
	Undecided []string `json:"undecided,omitempty"`
	Lost      []Loss   `json:"lost,omitempty"`
	Unknown   []Topic  `json:"unknown,omitempty"`
	// Acks0 are clients that were told nothing, so their last records may be missing even from a whole topic.
	Acks0 []Acks0 `json:"acks0,omitempty"`
	// Transactions is nil unless they were to be protected.
	Transactions *TxnReport `json:"transactions,omitempty"`
}

// Answered reports whether every front has given its final word for a failover's claim.
func (s *State) Answered(o Others, claim int64) bool {
	ids := slices.AppendSeq(slices.Collect(maps.Keys(o.Registered)), maps.Keys(s.Fronts))
	for _, w := range s.Fronts {
		ids = append(ids, w.Knows...)
	}
	return len(ids) > 0 && !slices.ContainsFunc(ids, func(id string) bool { return s.Fronts[id] == nil || s.Fronts[id].Final != claim })
}

// Report judges the failover with a claim, after an entry that has closed the journal. kept returns nil for a partition that
// has not failed over, or of which nobody can say what it has.
func (s *State) Report(o Others, claim int64, kept func(partkey.Key) *Kept) *Report {
	r := &Report{Whole: []string{}}
	j := s.judge(o)
	answered := s.Answered(o, claim)
	told := s.told(o, claim)
	for _, topic := range slices.Sorted(maps.Keys(told)) {
		// The source can't be asked. So a log counts as ending where clients were told, and as read if the fronts vouch for that.
		numbers := slices.Sorted(maps.Keys(told[topic]))
		parts := make([]completeness.Partition, len(numbers))
		unknown := Topic{}
		conditional := false
		undecided := false
		for i, n := range numbers {
			k := partkey.Of(topic, n)
			x := &parts[i]
			p := s.Part(k)
			has := kept(k)
			x.End = told[topic][n]
			if has != nil {
				x.Copy = completeness.Copy{Exists: true, End: min(has.firstMissing(&p, x.End), x.End)}
			}
			x.Copy.Oldest = completeness.OldestKept // a copy that is known to lack them is not Kept

			switch t := j.of(&p); {
			case !s.Covers(topic):
				unknown = Topic{Cause: NotBegun}
			case has == nil && p.History == "" && x.End > 0: // the mirror has never got to it
				x.Read = true
				x.Copy.Exists = true
			case has == nil:
				unknown = Topic{Cause: NotKept}
			case x.Copy.End < x.End:
				x.Read = true // The copy ends below what clients were told, so the loss is certain.
			case answered && o.Weak == "" && p.Upto >= max(s.Forgot, 1):
				// Every front has told what it has released, and none has forgotten any of that since the copy was last complete.
				x.Read = true
			case !t.Protected:
				unknown = t
			case s.Terms.GoOn:
				unknown = Topic{Cause: MayGoOn}
			default:
				// The partition is protected, so it is whole unless somebody has stored a lift that this instance has not read.
				x.Read = true
				conditional = true
			}

			if !undecided && has != nil {
				// The failover may have kept a transaction only in part (Torn), or has left out some whose marker was not copied (Open).
				// Their commits may have been acknowledged, so the report must name the topic even if no record below the end is missing.
				undecided = has.Torn || len(has.Open) > 0
			}
		}

		found := completeness.Judge(completeness.Evidence{Listed: true, Topics: []completeness.Topic{{Name: topic, Partitions: parts}}})
		for _, k := range found.Of(completeness.Differs) {
			r.Lost = append(r.Lost, Loss{topic, numbers[k.Partition], parts[k.Partition].Copy.End, parts[k.Partition].End - 1})
		}
		unknown.Name = topic
		if unknown.Cause != "" { // also beside a known loss, which may not be all
			r.Unknown = append(r.Unknown, unknown)
		}
		if found.Complete() {
			r.Whole = append(r.Whole, topic)
			r.Conditional = r.Conditional || conditional
			if undecided {
				r.Undecided = append(r.Undecided, topic)
			}
		}
	}
	return r
}

// told returns how far clients may have been told of each partition, as far as that is known.
func (s *State) told(o Others, claim int64) Offsets {
	told := Offsets{}
	for topic, count := range o.Listed {
		for n := range count {
			told.Raise(partkey.Of(topic, n), 0)
		}
	}
	for k, p := range s.Each {
		told.Raise(k, p.MostSafe)
	}
	for _, w := range s.Fronts {
		for topic, parts := range w.Released {
			for n, offset := range parts {
				if w.Final == claim && s.Covers(topic) {
					told.Raise(partkey.Of(topic, n), offset)
				}
			}
		}
	}
	return told
}

// firstMissing counts a transaction as lost that was left out although a mark had promised its marker, or whose marker may be
// among the missing offsets that clients were told of.
func (k *Kept) firstMissing(p *Part, told int64) int64 {
	first := k.End
	for _, t := range k.Open {
		if t.First < p.MostStable || k.End < told {
			first = min(first, t.First)
		}
	}
	return first
}
