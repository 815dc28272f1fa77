package zeroloss

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// A producer ends a transaction only when its records are acknowledged, and so safe, which means copied to the destination. The journal is
// a topic there, whose entries are numbered by position and add up to a [State]. It says which records and offsets belong together, and
// what the source has made of them. It also has marks, by which the instance that copies a partition, its owner, reports how far it has
// come.

// Identity is a producer id with its epoch, as the source's brokers know them. Without KIP-890, one transaction after the
// other has the same.
type Identity struct {
	Producer int64 `json:"pid"`
	Epoch    int16 `json:"e,omitempty"`
}

// Outcome is how the source has ended a transaction.
type Outcome uint8

// These are the outcomes. Their numbers are stored in the journal.
const (
	Undecided Outcome = iota
	Committed
	Aborted
)

// Offset is a group's offset that a transaction commits.
type Offset struct {
	Group     string `json:"g"`
	Topic     string `json:"t"`
	Partition int32  `json:"p"`
	Offset    int64  `json:"o"`
	Metadata  string `json:"m,omitempty"`
	Intent    int64  `json:"intent,omitempty"` // the position of its transaction's, once that has committed

	TopicID [16]byte `json:"-"` // stands in for Topic, until the front has found that
}

// Key returns the partition.
func (o Offset) Key() partkey.Key { return partkey.Of(o.Topic, o.Partition) }

func (o Offset) samePlace(other Offset) bool { return o.Group == other.Group && o.Key() == other.Key() }

// Step is an entry about one transaction. It has offsets, is an intent, or has an outcome.
type Step struct {
	ID string `json:"id"` // the transactional id
	Identity
	// Since is the position that the writer had read before it asked the source. A step that may have been overtaken is
	// void, because it could be taken for one of the producer's next transaction (Z12).
	Since int64 `json:"since"`

	// Offsets have been accepted by the group's coordinator.
	Offsets []Offset `json:"offsets,omitempty"`
	// Intent says that an EndTxn is about to be sent, for a transaction that was open in these partitions. It binds nobody.
	Intent     bool          `json:"intent,omitempty"`
	Partitions []partkey.Key `json:"partitions,omitempty"`
	// Outcome comes from the coordinator's answer, or from a marker.
	Outcome Outcome `json:"outcome,omitempty"`
	// Fenced says that the coordinator has aborted a transaction of which the journal knows nothing.
	Fenced bool `json:"fenced,omitempty"`
}

// Producer is a transactional id's share of a [State].
type Producer struct {
	Changed int64 `json:"changed"`
	Txns    []Txn `json:"txns,omitempty"` // oldest first; each identity has at most one that is undecided
}

// Txn is a transaction that is under way, that some partition has yet to see end, or that was its producer's last.
type Txn struct {
	Identity
	Began   int64    `json:"began"`
	Offsets []Offset `json:"offsets,omitempty"` // until it is decided
	Intent  int64    `json:"intent,omitempty"`
	Covers  []Cover  `json:"covers,omitempty"`
	Outcome Outcome  `json:"outcome,omitempty"`
}

// Cover names a transaction's records in one partition. They are those of its identity that are open at End, which is what was
// safe at the intent.
type Cover struct {
	Topic     string `json:"t"`
	Partition int32  `json:"p"`
	End       int64  `json:"end"`
}

// Key returns the partition.
func (c Cover) Key() partkey.Key { return partkey.Of(c.Topic, c.Partition) }

// awaits reports whether a partition's copy has yet to get a transaction's commit or abort marker.
func (s *State) awaits(t *Txn, c Cover) bool {
	p := s.Part(c.Key())
	switch {
	case p.History == "":
		return false // No owner has announced itself in the journal, so there is no copy to wait for.
	case p.MostStable >= c.End:
		return false // All transactions below MostStable have their markers on the destination.
	}
	// Since the EndTxn was announced (Intent), the copy has reached the source's end (Upto), yet it ends below the transaction's records.
	// So the source has another log now, in which the marker will never come.
	anotherLog := p.Upto > t.Intent && p.MostSafe < c.End
	return !anotherLog
}

func (s *State) awaited(t *Txn) bool {
	return slices.ContainsFunc(t.Covers, func(c Cover) bool { return s.awaits(t, c) })
}

// pending reports whether the source may have committed records that a failover would leave out.
func (s *State) pending(t *Txn) bool { return t.Outcome == Undecided && s.awaited(t) }

// undecided returns an identity's transaction that is under way, or nil.
func (s *State) undecided(id string, who Identity) *Txn {
	if p := s.Producers[id]; p != nil {
		for i := range p.Txns {
			if t := &p.Txns[i]; t.Identity == who && t.Outcome == Undecided {
				return t
			}
		}
	}
	return nil
}

// txns yields all transactions with their transactional ids. Those of one id come oldest first.
func (s *State) txns(yield func(string, *Txn) bool) {
	for id, p := range s.Producers {
		for i := range p.Txns {
			if !yield(id, &p.Txns[i]) {
				return
			}
		}
	}
}

// Ready reports whether a step can count now. An intent waits until the marks of its partitions are about the source's present
// logs. It also waits for the outcome of any other transaction that moves one of its offsets, because it may have begun where
// that one has ended (Z13).
func (s *State) Ready(st *Step) bool {
	if s.Sealed > 0 || !st.Intent {
		// The first partition that fails over seals the journal. No step counts after that, because all partitions must go by the same
		// outcomes (Z11). Without a seal, only an intent, which announces an EndTxn, may have to wait.
		return s.Sealed == 0
	}

	for _, k := range st.Partitions {
		p := s.Part(k)
		// The partition is held if zero_loss covers it, it has an owner (History), and it doesn't have to catch up first (Behind).
		held := s.Covers(k.Topic) && p.History != "" && !p.Behind
		if held && p.Upto == 0 {
			return false // Upto is 0 until the copy has once reached the source's end. Until then, the marks may be about an earlier log.
		}
	}

	own := s.undecided(st.ID, st.Identity)
	if own == nil || own.Intent > 0 {
		return true // The transaction has no offsets in the journal, or an earlier try of its intent has already counted.
	}
	shared := func(o Offset) bool { return slices.ContainsFunc(own.Offsets, o.samePlace) }
	for _, t := range s.txns {
		if t != own && s.pending(t) && slices.ContainsFunc(t.Offsets, shared) {
			return false
		}
	}
	return true
}

// Has reports whether the journal says all that a step at a position does.
func (s *State) Has(st *Step, at int64) bool {
	t := s.undecided(st.ID, st.Identity)
	switch {
	case st.Outcome != Undecided:
		return t == nil
	case t == nil || s.Producers[st.ID].Changed < at:
		return false
	case st.Intent:
		return t.Intent > 0
	}
	return !slices.ContainsFunc(st.Offsets, func(o Offset) bool {
		o.TopicID = [16]byte{}
		return !slices.Contains(t.Offsets, o)
	})
}

// WentOn reports whether a step's producer has begun to end a transaction since the source was asked.
func (s *State) WentOn(st *Step) bool {
	p := s.Producers[st.ID]
	return p != nil && slices.ContainsFunc(p.Txns, func(t Txn) bool { return t.Intent > st.Since })
}

func (s *State) step(st *Step) {
	p := s.Producers[st.ID]
	switch {
	case !s.Ready(st):
		return
	case st.Outcome != Undecided:
		s.decide(st)
		return
	case st.Since < s.Begun:
		return // The step's writer had not read the Begin that is in force, which drops undecided transactions.
	case p != nil && st.Since < p.Changed:
		return // Another entry has overtaken the step, which could now be taken for one of the next transaction (Z12).
	case p == nil && st.Since < s.Forgotten:
		return // Such an entry may have been about a producer that the journal has forgotten since.
	}

	p = s.touch(st.ID)
	if s.undecided(st.ID, st.Identity) == nil {
		p.Txns = append(p.Txns, Txn{Identity: st.Identity, Began: s.At})
	}
	t := s.undecided(st.ID, st.Identity)
	for _, o := range st.Offsets {
		t.Offsets = append(slices.DeleteFunc(t.Offsets, o.samePlace), o)
	}
	if st.Intent {
		s.intend(t, st.Partitions)
		// The coordinator has shown that no other transaction of this id is open.
		p.Txns = slices.DeleteFunc(p.Txns, func(o Txn) bool {
			return (o.Identity != st.Identity || o.Outcome != Undecided) && !s.awaited(&o)
		})
	}
}

func (s *State) touch(id string) *Producer {
	if s.Producers == nil {
		s.Producers = map[string]*Producer{}
	}
	if s.Producers[id] == nil {
		s.Producers[id] = &Producer{}
	}
	s.Producers[id].Changed = s.At
	return s.Producers[id]
}

// intend keeps the covers of an earlier try, because that may have been carried out, and the marks may have passed its markers.
func (s *State) intend(t *Txn, partitions []partkey.Key) {
	if t.Intent == 0 {
		t.Intent = s.At
	}
	earlier := t.Covers
	for _, k := range partitions {
		if s.Covers(k.Topic) && !slices.ContainsFunc(earlier, func(c Cover) bool { return c.Key() == k }) {
			t.Covers = append(t.Covers, Cover{k.Topic, k.Partition, s.Part(k).MostSafe})
		}
	}
}

func (s *State) decide(st *Step) {
	t := s.undecided(st.ID, st.Identity)
	switch {
	case t != nil && t.Began <= st.Since:
		if st.Outcome == Committed && t.Intent > 0 {
			s.commit(t)
		}
		t.Outcome = st.Outcome
		t.Offsets = nil
		s.touch(st.ID)
	case t == nil && st.Outcome == Aborted: // this voids the late steps of what was aborted
		p := s.touch(st.ID)
		if st.Fenced {
			p.Txns = append(p.Txns, Txn{Identity: st.Identity, Began: s.At, Outcome: Aborted})
		}
	}
}

// commit keeps a transaction's offsets for a failover.
func (s *State) commit(t *Txn) {
	if s.Groups == nil {
		s.Groups = map[string][]Offset{}
	}
	for _, o := range t.Offsets {
		o.Intent = t.Intent
		switch i := slices.IndexFunc(s.Groups[o.Group], o.samePlace); {
		case !s.Covers(o.Topic):
		case i < 0:
			s.Groups[o.Group] = append(s.Groups[o.Group], o)
		case s.Groups[o.Group][i].Intent < o.Intent:
			s.Groups[o.Group][i] = o
		}
	}
}

// Forget removes what no failover needs any more.
type Forget struct {
	// Producers have no transaction open. Each stays if it has changed after the position Since.
	Producers []string `json:"producers,omitempty"`
	Since     int64    `json:"since,omitempty"`
	// Offsets have been replaced by commits outside of transactions.
	Offsets []Offset `json:"offsets,omitempty"`
}

// Idle returns the transactional ids that have not changed since a position, and whose markers all partitions have.
func (s *State) Idle(since int64) (ids []string) {
	for id := range s.Producers {
		if s.idle(id, since) {
			ids = append(ids, id)
		}
	}
	return ids
}

func (s *State) idle(id string, since int64) bool {
	p := s.Producers[id]
	return p != nil && p.Changed <= since && !slices.ContainsFunc(p.Txns, func(t Txn) bool { return s.awaited(&t) })
}

func (s *State) forget(f *Forget) {
	if s.Sealed > 0 {
		return
	}
	for _, id := range f.Producers {
		if s.idle(id, f.Since) {
			s.Forgotten = max(s.Forgotten, s.Producers[id].Changed)
			delete(s.Producers, id)
		}
	}
	for _, o := range f.Offsets {
		if rest := slices.DeleteFunc(s.Groups[o.Group], func(kept Offset) bool { return kept == o }); len(rest) > 0 {
			s.Groups[o.Group] = rest
		} else {
			delete(s.Groups, o.Group)
		}
	}
}

// beginTxns drops the transactions that are undecided. Fronts may have let their ends pass during a lift.
func (s *State) beginTxns() {
	if s.Sealed > 0 && s.Terms.Transactions {
		return
	}
	for _, p := range s.Producers {
		p.Txns = slices.DeleteFunc(p.Txns, func(t Txn) bool { return t.Outcome == Undecided })
	}
	if !s.Terms.Transactions {
		s.Producers = nil
		s.Groups = nil
		s.Trusted = false
	}
}

// PendingGroups returns the groups that a transaction moves which has its intent at or before a position, and no outcome yet.
// What the source says about their offsets must not be copied (Z14).
func (s *State) PendingGroups(before int64) map[string]bool {
	groups := map[string]bool{}
	for _, t := range s.txns {
		if t.Intent <= before && s.pending(t) {
			for _, o := range t.Offsets {
				groups[o.Group] = true
			}
		}
	}
	return groups
}
