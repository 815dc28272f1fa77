package zeroloss

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
)

// Cause is a code for the reason why zero_loss doesn't protect a topic, or why a failover's report can't say whether the topic has lost
// records.
type Cause string

// These causes apply to topics.
const (
	Lifted            Cause = "lifted"      // the hold is lifted
	Behind            Cause = "behind"      // the copy has not caught up since the hold began
	NoKey             Cause = "no_key"      // a front's configuration lacks zero_loss
	Unconfirmed       Cause = "unconfirmed" // a front has not confirmed that it holds the topic's responses
	Acks1             Cause = "acks_1"      // a front is not known to hold the responses to writes with acks=1
	LiftUnreadable    Cause = "garbled"     // a ledger entry that may contain a lift can't be read
	JournalUnreadable Cause = "unread"      // the zero-loss journal can't be read
	SourceUnreadable  Cause = "unheard"     // the source's ledger can't be read, so a lift may have been missed
	NotBegun          Cause = "not_begun"   // the zero_loss settings are not in force yet
	MayGoOn           Cause = "may_go_on"   // a front that has not reported may have lifted the hold by itself (go_on)
	// a partition's loss can't be determined, because it has not failed over or its copy lacks older records
	NotKept Cause = "not_complete"
)

// TopicProtection says whether zero_loss protects one topic, and if not, why not. It appears in the status and in a failover's report. The
// topic is protected if Cause is empty.
type TopicProtection struct {
	Name      string `json:"topic"`
	Protected bool   `json:"protected"`
	Cause     Cause  `json:"cause,omitempty"`
	Front     string `json:"instance,omitempty"` // the id of the front that the cause is about, if any
}

// LedgerFacts is what the two clusters' ledgers say about the hold: chiefly whether it was lifted, and which fronts exist. A [State] needs
// these facts to decide whether zero_loss protects a topic.
type LedgerFacts struct {
	Lift             Lift            // the lifts in the source's ledger, as last read
	Registered       map[string]bool // for each front's id, whether its configuration has zero_loss
	LiftUnreadable   bool            // the hold may be lifted, because a relevant entry in the source's ledger can't be read
	WithoutAcks1Hold string          // the id of a front that might acknowledge acks=1 writes before they are copied, or ""
	// PartitionCounts has the number of partitions of each topic that a failover's report must mention, even if the journal has nothing
	// about the topic.
	PartitionCounts map[string]int32
}

// protectionCheck decides for each partition whether it is protected. Protected means that the destination has all records that fronts have
// acknowledged to producers or shown to consumers. The fields are the facts that are the same for all partitions. If a front knows of a
// lift that this instance has not read yet, the result may be wrong.
type protectionCheck struct {
	*State
	common           TopicProtection // a reason why no partition at all is protected, if there is one
	slowestFront     string          // the front that has read the least of the zero-loss journal, according to its last status
	minSeen          int64
	withoutAcks1Hold string
}

func (s *State) newProtectionCheck(o LedgerFacts) protectionCheck {
	j := protectionCheck{State: s, minSeen: s.At, withoutAcks1Hold: o.WithoutAcks1Hold}
	if o.LiftUnreadable {
		j.common = TopicProtection{Cause: LiftUnreadable}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Fronts)) {
		if w := s.Fronts[id]; w.WithoutKey {
			j.common = TopicProtection{Cause: NoKey, Front: id}
		} else if w.Seen < j.minSeen {
			j.slowestFront = id
			j.minSeen = w.Seen
		}
	}
	for _, id := range slices.Sorted(maps.Keys(o.Registered)) {
		if !o.Registered[id] {
			j.common = TopicProtection{Cause: NoKey, Front: id}
		}
	}
	if o.Lift.Join(s.ReportedLifts).After(s.EndedLifts) {
		j.common = TopicProtection{Cause: Lifted}
	}
	return j
}

func (j protectionCheck) checkPartition(p *CopyState) TopicProtection {
	switch {
	case j.common.Cause != "":
		return j.common
	case p.Behind || j.HoldFrom == 0:
		return TopicProtection{Cause: Behind} // Fronts don't hold the partition yet.
	case j.minSeen < max(j.HoldFrom, p.HoldFrom):
		return TopicProtection{Cause: Unconfirmed, Front: j.slowestFront} // A slow front may still acknowledge records that the copy lacks.
	case p.ComparedAt < max(j.CatchUpAfter, p.CatchUpAfter, j.Acks1GapAt, 1):
		// Before the hold began, fronts may have acknowledged records that the copy still lacks (Z6).
		return TopicProtection{Cause: Behind}
	case j.withoutAcks1Hold != "":
		return TopicProtection{Cause: Acks1, Front: j.withoutAcks1Hold}
	}
	return TopicProtection{Protected: true}
}

// Topics reports for each topic that the zero_loss settings select whether it is protected, and if not, why not. It omits topics of which s
// has no partition. The result is sorted by name.
func (s *State) Topics(o LedgerFacts) []TopicProtection {
	j := s.newProtectionCheck(o)
	by := map[string]TopicProtection{}
	for k, p := range s.Each {
		t := j.checkPartition(p)
		if was, ok := by[k.Topic]; !ok || t.Cause > was.Cause {
			t.Name = k.Topic
			by[k.Topic] = t
		}
	}
	return slices.SortedFunc(maps.Values(by), func(a, b TopicProtection) int { return cmp.Compare(a.Name, b.Name) })
}

// KeptPartition describes what the destination has of one partition after a failover: where the copy ends, and which unfinished
// transactions the copy lacks. The failover's report compares this with the records that clients have read or had acknowledged.
type KeptPartition struct {
	End  int64       // the first offset that the copy lacks
	Open []epoch.Txn // the transactions that were left out
	Torn bool        // the copy might contain only a part of some transaction that is not listed in Open
}

// Loss is a range of offsets in one partition that a failover has lost, although fronts had acknowledged or shown the records. It is part
// of a failover's [Report].
type Loss struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"` // the first offset that is missing
	// To is the last offset that is known to be missing. The rest of that record's batch is missing too.
	To int64 `json:"to"`
}

// Report tells the operator what a failover has lost of the topics that zero_loss should protect. Each topic is either listed in Whole, or
// in one or both of Lost and Unknown.
type Report struct {
	// Whole lists the topics of which the destination has all records that fronts have acknowledged or shown.
	Whole []string `json:"whole"`
	// Conditional warns that the list Whole rests on an assumption: nobody has lifted the hold since this instance last read the source's
	// ledger.
	Conditional bool `json:"conditional"`
	// Undecided lists those topics in Whole that lack a transaction because its marker was not copied. Without zero_loss.transactions,
	// fronts don't hold the response to a commit. So the producer may believe that the missing transaction has committed.
	Undecided []string          `json:"undecided,omitempty"`
	Lost      []Loss            `json:"lost,omitempty"`
	Unknown   []TopicProtection `json:"unknown,omitempty"`
	// Acks0 lists the clients that wrote with acks=0. Their last records may be missing even from a topic in Whole.
	Acks0 []Acks0Client `json:"acks0,omitempty"`
	// Transactions is nil unless zero_loss.transactions was set.
	Transactions *TxnReport `json:"transactions,omitempty"`
}

// AllFrontsReported reports whether every front has written its final status for a `switch --lost`. That status says which uncopied records
// the front has acknowledged or shown. The parameter claim is the sequence number of the switch.
func (s *State) AllFrontsReported(o LedgerFacts, claim int64) bool {
	ids := slices.AppendSeq(slices.Collect(maps.Keys(o.Registered)), maps.Keys(s.Fronts))
	for _, w := range s.Fronts {
		ids = append(ids, w.KnownFronts...)
	}
	return len(ids) > 0 && !slices.ContainsFunc(ids, func(id string) bool {
		return s.Fronts[id] == nil || s.Fronts[id].FailoverClaim != claim
	})
}

// Report determines what a `switch --lost` has lost. The parameter claim is the sequence number of that switch. The caller must first have
// written [Entry].Close, so that fronts acknowledge and show no further records.
//
// The function kept returns what the destination has of a partition. It must return nil if the partition has not failed over, or if its
// content is unknown.
func (s *State) Report(o LedgerFacts, claim int64, kept func(partkey.Key) *KeptPartition) *Report {
	r := &Report{Whole: []string{}}
	j := s.newProtectionCheck(o)
	allReported := s.AllFrontsReported(o, claim)
	released := s.releasedOffsets(o, claim)
	for _, topic := range slices.Sorted(maps.Keys(released)) {
		// The source is lost, so the end of its log is unknown. The completeness check is given a substitute: the highest offset that
		// fronts have acknowledged or shown. The check draws a conclusion only if x.Read is set. So x.Read is set only if a loss is
		// certain, or if no front can have gone beyond that offset.
		numbers := slices.Sorted(maps.Keys(released[topic]))
		parts := make([]completeness.Partition, len(numbers))
		unknown := TopicProtection{}
		conditional := false
		undecided := false
		for i, n := range numbers {
			k := partkey.Of(topic, n)
			x := &parts[i]
			p := s.Part(k)
			has := kept(k)
			x.End = released[topic][n]
			if has != nil {
				x.Copy = completeness.Copy{Exists: true, End: min(has.firstMissing(&p, x.End), x.End)}
			}
			// For a copy that is known to lack old records, the function kept returns nil, which is handled below. Any other copy counts as
			// having them.
			x.Copy.Oldest = completeness.OldestKept

			switch t := j.checkPartition(&p); {
			case !s.Covers(topic):
				unknown = TopicProtection{Cause: NotBegun}
			case has == nil && p.History == "" && x.End > 0: // The mirror has never begun to copy the partition.
				x.Read = true
				x.Copy.Exists = true
			case has == nil:
				unknown = TopicProtection{Cause: NotKept}
			case x.Copy.End < x.End:
				x.Read = true // The copy ends below what fronts have acknowledged or shown, so the loss is certain.
			case allReported && o.WithoutAcks1Hold == "" && p.ComparedAt >= max(s.ForgotAt, 1):
				// Every front has listed the uncopied records that it has acknowledged or shown. No such list was lost, as in a restart,
				// since the copy last caught up. So clients got nothing beyond x.End.
				x.Read = true
			case !t.Protected:
				unknown = t
			case s.Settings.GoOn:
				unknown = TopicProtection{Cause: MayGoOn}
			default:
				// The partition is protected. So it has lost nothing, unless a lift was stored that this instance has not read.
				x.Read = true
				conditional = true
			}

			if !undecided && has != nil {
				// The copy may have only a part of a transaction (Torn), or may lack transactions whose markers were not copied (Open).
				// Their commits may have been acknowledged. So the report must name the topic, even if nothing else is missing.
				undecided = has.Torn || len(has.Open) > 0
			}
		}

		found := completeness.Judge(completeness.Evidence{Listed: true, Topics: []completeness.Topic{{Name: topic, Partitions: parts}}})
		for _, k := range found.Of(completeness.Differs) {
			r.Lost = append(r.Lost, Loss{topic, numbers[k.Partition], parts[k.Partition].Copy.End, parts[k.Partition].End - 1})
		}
		unknown.Name = topic
		if unknown.Cause != "" { // This is reported even together with a known loss, because more may be lost.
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

// releasedOffsets returns an offset for each partition. Clients may have read the records below that offset, or had them acknowledged. The
// offset is the highest that any mirror has reported as copied, or that any front has reported as passed on to clients.
func (s *State) releasedOffsets(o LedgerFacts, claim int64) Offsets {
	released := Offsets{}
	for topic, count := range o.PartitionCounts {
		for n := range count {
			released.Raise(partkey.Of(topic, n), 0)
		}
	}
	for k, p := range s.Each {
		released.Raise(k, p.MaxSafe)
	}
	for _, w := range s.Fronts {
		for topic, parts := range w.Released {
			for n, offset := range parts {
				if w.FailoverClaim == claim && s.Covers(topic) {
					released.Raise(partkey.Of(topic, n), offset)
				}
			}
		}
	}
	return released
}

// firstMissing returns the first offset that counts as lost. The parameter released is the offset up to which fronts have acknowledged or
// shown records. A failover omits unfinished transactions (k.Open) from the copy. Such a transaction counts as lost if consumers may have
// seen it end, which is so in two cases:
//   - Its marker had been reported as copied.
//   - The copy ends below released, so the marker may be among the missing records.
func (k *KeptPartition) firstMissing(p *CopyState, released int64) int64 {
	first := k.End
	for _, t := range k.Open {
		if t.First < p.MaxStable || k.End < released {
			first = min(first, t.First)
		}
	}
	return first
}
