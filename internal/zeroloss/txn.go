package zeroloss

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// With zero_loss.transactions, a producer ends a transaction only after its records are acknowledged, so the destination already has them.
// The zero-loss journal, a topic on the destination, adds what is still missing: which records and consumer offsets belong to the
// transaction, and whether the source has committed or aborted it. Before a front forwards an EndTxn request, it writes an entry that
// announces the request. That entry is called the transaction's intent.

// Identity is a producer id with its producer epoch, as the source's brokers have assigned them. The zero-loss journal uses it to match
// transactions to records. Without KIP-890, consecutive transactions of a producer have the same Identity.
type Identity struct {
	Producer int64 `json:"pid"`
	Epoch    int16 `json:"e,omitempty"`
}

// Outcome says whether the source has committed or aborted a transaction, or that this is not known yet. The zero-loss journal stores it,
// so that a failover treats the transaction alike in all partitions.
type Outcome uint8

// These are the outcomes. Their numbers are stored in the journal.
const (
	Undecided Outcome = iota
	Committed
	Aborted
)

// GroupOffset is a consumer group's offset for one partition that is committed as part of a transaction. The zero-loss journal keeps it, so
// that a failover can give the group this offset on the destination.
type GroupOffset struct {
	Group     string `json:"g"`
	Topic     string `json:"t"`
	Partition int32  `json:"p"`
	Offset    int64  `json:"o"`
	Metadata  string `json:"m,omitempty"`
	// Intent orders the commits. It is the position of the journal entry that a front wrote just before it forwarded the transaction's
	// EndTxn, and is set once the transaction has committed.
	Intent int64 `json:"intent,omitempty"`

	TopicID [16]byte `json:"-"` // identifies the topic until the front has looked up its name
}

// Key returns the offset's topic and partition.
func (o GroupOffset) Key() partkey.Key { return partkey.Of(o.Topic, o.Partition) }

func (o GroupOffset) sameGroupPartition(other GroupOffset) bool {
	return o.Group == other.Group && o.Key() == other.Key()
}

// TxnStep is a zero-loss journal entry that records one event of a transaction, so that a failover can keep or drop the transaction as a
// whole. The event is a commit of consumer offsets, the announcement of an EndTxn request (the intent), or the transaction's outcome.
type TxnStep struct {
	ID string `json:"id"` // the transactional id
	Identity
	// Since is how far the front had read the journal when it sent its request to the source. If the journal has a later entry about the
	// same producer, this step is ignored. The step may be delayed, and could otherwise be applied to the producer's next transaction
	// (Z12).
	Since int64 `json:"since"`

	// Offsets are consumer offsets that the group's coordinator has accepted for the transaction.
	Offsets []GroupOffset `json:"offsets,omitempty"`
	// Intent says that a front is about to send an EndTxn request, for a transaction that was open in Partitions. An intent doesn't decide
	// the transaction's outcome.
	Intent     bool          `json:"intent,omitempty"`
	Partitions []partkey.Key `json:"partitions,omitempty"`
	// Outcome is taken from the coordinator's EndTxn response, or from a transaction marker.
	Outcome Outcome `json:"outcome,omitempty"`
	// Fenced says that the coordinator has aborted a transaction for which the journal has no entry.
	Fenced bool `json:"fenced,omitempty"`
}

// ProducerTxns is the list of one transactional id's recent transactions, as recorded in the zero-loss journal. A failover uses it to
// decide which of these transactions to keep.
type ProducerTxns struct {
	ChangedAt int64 `json:"changed"`
	Txns      []Txn `json:"txns,omitempty"` // oldest first; at most one is undecided for each producer id and epoch
}

// Txn is what the zero-loss journal has recorded about one transaction: its consumer offsets, its partitions and its outcome. A failover
// uses it to keep or drop the transaction as a whole. The Txn can be deleted once the transaction has ended, its markers are copied, and
// its producer has begun another transaction.
type Txn struct {
	Identity
	BeganAt   int64         `json:"began"`
	Offsets   []GroupOffset `json:"offsets,omitempty"` // cleared when the outcome is recorded
	Intent    int64         `json:"intent,omitempty"`
	Locations []TxnLocation `json:"covers,omitempty"`
	Outcome   Outcome       `json:"outcome,omitempty"`
}

// TxnLocation says where one transaction lies in one partition, so that the mirror can match fetched records with the transaction's
// recorded outcome. End is the offset up to which the partition was copied just before the EndTxn request. The transaction's records begin
// below End, and its marker lies at or above End.
type TxnLocation struct {
	Topic     string `json:"t"`
	Partition int32  `json:"p"`
	End       int64  `json:"end"`
}

// Key returns the location's topic and partition.
func (c TxnLocation) Key() partkey.Key { return partkey.Of(c.Topic, c.Partition) }

// awaitsMarker reports whether the copy of c's partition still has to receive the commit or abort marker of t.
func (s *State) awaitsMarker(t *Txn, c TxnLocation) bool {
	p := s.Part(c.Key())
	switch {
	case p.History == "":
		return false // No instance has begun to mirror the partition, so there is no copy to wait for.
	case p.MaxStable >= c.End:
		return false // All transactions below MaxStable have their markers on the destination.
	}
	// Suppose that the copy has caught up with the source since the transaction's EndTxn request, but ends below the transaction's records.
	// Then the source no longer has these records, as when the topic was created anew. The marker will never appear.
	anotherLog := p.ComparedAt > t.Intent && p.MaxSafe < c.End
	return !anotherLog
}

func (s *State) awaitsAnyMarker(t *Txn) bool {
	return slices.ContainsFunc(t.Locations, func(c TxnLocation) bool { return s.awaitsMarker(t, c) })
}

// outcomePending reports whether t's outcome is still awaited: no outcome is recorded, and some partition's copy lacks t's marker. The
// source may already have committed t, but a failover now would drop t's records.
func (s *State) outcomePending(t *Txn) bool { return t.Outcome == Undecided && s.awaitsAnyMarker(t) }

// undecidedTxn returns the transaction without an outcome that has the given transactional id, producer id and epoch, or nil.
func (s *State) undecidedTxn(id string, who Identity) *Txn {
	if p := s.Producers[id]; p != nil {
		for i := range p.Txns {
			if t := &p.Txns[i]; t.Identity == who && t.Outcome == Undecided {
				return t
			}
		}
	}
	return nil
}

// txns yields all transactions with their transactional ids. The transactions of one id come oldest first.
func (s *State) txns(yield func(string, *Txn) bool) {
	for id, p := range s.Producers {
		for i := range p.Txns {
			if !yield(id, &p.Txns[i]) {
				return
			}
		}
	}
}

// Ready reports whether st, an event of a transaction, would be accepted if it were written to the zero-loss journal now. If not, the front
// must wait. After a failover, no event is accepted. Otherwise only the event that precedes an EndTxn request (st.Intent) can have to wait,
// for two things:
//   - If fronts hold the responses for one of its partitions, that partition's copy must have caught up with the source at least once.
//   - If another transaction commits an offset for the same group and partition, its outcome must be recorded first. st's transaction may
//     have begun consuming at that offset (Z13).
func (s *State) Ready(st *TxnStep) bool {
	if s.Sealed > 0 || !st.Intent {
		// Once any partition has failed over (Sealed), no more events are accepted, so that all partitions agree on which transactions have
		// committed (Z11). Before that, only the event that precedes an EndTxn request may have to wait.
		return s.Sealed == 0
	}

	for _, k := range st.Partitions {
		p := s.Part(k)
		// Fronts hold a partition's responses if zero_loss selects it, an instance mirrors it (History is set), and its copy is not still
		// catching up.
		held := s.Covers(k.Topic) && p.History != "" && !p.Behind
		if held && p.ComparedAt == 0 {
			// The copy has never been checked against the source's end, so its offsets may be those of an earlier topic of the same name.
			return false
		}
	}

	own := s.undecidedTxn(st.ID, st.Identity)
	if own == nil || own.Intent > 0 {
		return true // The transaction commits no offsets, or this is a repeated EndTxn whose first attempt is already recorded.
	}
	shared := func(o GroupOffset) bool { return slices.ContainsFunc(own.Offsets, o.sameGroupPartition) }
	for _, t := range s.txns {
		if t != own && s.outcomePending(t) && slices.ContainsFunc(t.Offsets, shared) {
			return false
		}
	}
	return true
}

// HasStep reports whether st, an event of a transaction, has taken effect in s. An event can be written to the zero-loss journal and still
// be ignored. The parameter at is the position at which st was written.
func (s *State) HasStep(st *TxnStep, at int64) bool {
	t := s.undecidedTxn(st.ID, st.Identity)
	switch {
	case st.Outcome != Undecided:
		return t == nil
	case t == nil || s.Producers[st.ID].ChangedAt < at:
		return false
	case st.Intent:
		return t.Intent > 0
	}
	return !slices.ContainsFunc(st.Offsets, func(o GroupOffset) bool {
		o.TopicID = [16]byte{}
		return !slices.Contains(t.Offsets, o)
	})
}

// HasNewerIntent reports whether a producer has begun to end a transaction since the request that st records was sent to the source. Fronts
// record each EndTxn request before they forward it, so HasNewerIntent looks for such an entry after position st.Since.
func (s *State) HasNewerIntent(st *TxnStep) bool {
	p := s.Producers[st.ID]
	return p != nil && slices.ContainsFunc(p.Txns, func(t Txn) bool { return t.Intent > st.Since })
}

func (s *State) applyStep(st *TxnStep) {
	p := s.Producers[st.ID]
	switch {
	case !s.Ready(st):
		return
	case st.Outcome != Undecided:
		s.applyOutcome(st)
		return
	case st.Since < s.ActivatedAt:
		// The zero_loss settings changed, or a lift ended, while the producer's request was under way. All undecided transactions were
		// dropped then, so this event is ignored too.
		return
	case p != nil && st.Since < p.ChangedAt:
		// Another entry about the producer was written while this request was under way. This event is ignored, because it could wrongly be
		// applied to the producer's next transaction (Z12).
		return
	case p == nil && st.Since < s.Forgotten:
		// The producer may have been removed as idle. A newer entry about it then can't be ruled out, so this event is ignored.
		return
	}

	p = s.touchProducer(st.ID)
	if s.undecidedTxn(st.ID, st.Identity) == nil {
		p.Txns = append(p.Txns, Txn{Identity: st.Identity, BeganAt: s.At})
	}
	t := s.undecidedTxn(st.ID, st.Identity)
	for _, o := range st.Offsets {
		t.Offsets = append(slices.DeleteFunc(t.Offsets, o.sameGroupPartition), o)
	}
	if st.Intent {
		s.applyIntent(t, st.Partitions)
		// A transactional id has only one open transaction at a time, so its other transactions are over. Drop them, except those whose
		// commit or abort markers are not copied yet.
		p.Txns = slices.DeleteFunc(p.Txns, func(o Txn) bool {
			return (o.Identity != st.Identity || o.Outcome != Undecided) && !s.awaitsAnyMarker(&o)
		})
	}
}

func (s *State) touchProducer(id string) *ProducerTxns {
	if s.Producers == nil {
		s.Producers = map[string]*ProducerTxns{}
	}
	if s.Producers[id] == nil {
		s.Producers[id] = &ProducerTxns{}
	}
	s.Producers[id].ChangedAt = s.At
	return s.Producers[id]
}

// applyIntent records that an EndTxn for t is about to be sent. It also stores how far each of t's partitions is copied, because the mirror
// finds the transaction's records by that offset. For a repeated EndTxn, the offsets of the first attempt stay. That attempt may have
// succeeded, so newer offsets could lie beyond the transaction's marker.
func (s *State) applyIntent(t *Txn, partitions []partkey.Key) {
	if t.Intent == 0 {
		t.Intent = s.At
	}
	earlier := t.Locations
	for _, k := range partitions {
		if s.Covers(k.Topic) && !slices.ContainsFunc(earlier, func(c TxnLocation) bool { return c.Key() == k }) {
			t.Locations = append(t.Locations, TxnLocation{k.Topic, k.Partition, s.Part(k).MaxSafe})
		}
	}
}

func (s *State) applyOutcome(st *TxnStep) {
	t := s.undecidedTxn(st.ID, st.Identity)
	switch {
	case t != nil && t.BeganAt <= st.Since:
		if st.Outcome == Committed && t.Intent > 0 {
			s.storeGroupOffsets(t)
		}
		t.Outcome = st.Outcome
		t.Offsets = nil
		s.touchProducer(st.ID)
	case t == nil && st.Outcome == Aborted:
		// Mark the producer as changed now, so that delayed entries about the aborted transaction are ignored.
		p := s.touchProducer(st.ID)
		if st.Fenced {
			p.Txns = append(p.Txns, Txn{Identity: st.Identity, BeganAt: s.At, Outcome: Aborted})
		}
	}
}

// storeGroupOffsets stores the consumer offsets of a committed transaction in s.Groups, where a failover finds them.
func (s *State) storeGroupOffsets(t *Txn) {
	if s.Groups == nil {
		s.Groups = map[string][]GroupOffset{}
	}
	for _, o := range t.Offsets {
		o.Intent = t.Intent
		switch i := slices.IndexFunc(s.Groups[o.Group], o.sameGroupPartition); {
		case !s.Covers(o.Topic):
		case i < 0:
			s.Groups[o.Group] = append(s.Groups[o.Group], o)
		case s.Groups[o.Group][i].Intent < o.Intent:
			s.Groups[o.Group][i] = o
		}
	}
}

// Forget is the zero-loss journal entry that keeps the journal's state small. It removes the transactional producers and the consumer
// offsets that no failover needs any more.
type Forget struct {
	// Producers lists the transactional ids to remove, which have no open transaction. Since is a position in the journal. An id stays if
	// the journal has an entry about it after that position.
	Producers []string `json:"producers,omitempty"`
	Since     int64    `json:"since,omitempty"`
	// Offsets lists consumer offsets that have been replaced by commits outside of transactions.
	Offsets []GroupOffset `json:"offsets,omitempty"`
}

// IdleProducers returns the transactional ids that have been idle from the given position of the zero-loss journal on. An id is idle if the
// journal has no later entry about it, and all its transaction markers are copied.
func (s *State) IdleProducers(since int64) (ids []string) {
	for id := range s.Producers {
		if s.producerIdle(id, since) {
			ids = append(ids, id)
		}
	}
	return ids
}

func (s *State) producerIdle(id string, since int64) bool {
	p := s.Producers[id]
	return p != nil && p.ChangedAt <= since && !slices.ContainsFunc(p.Txns, func(t Txn) bool { return s.awaitsAnyMarker(&t) })
}

func (s *State) applyForget(f *Forget) {
	if s.Sealed > 0 {
		return
	}
	for _, id := range f.Producers {
		if s.producerIdle(id, f.Since) {
			s.Forgotten = max(s.Forgotten, s.Producers[id].ChangedAt)
			delete(s.Producers, id)
		}
	}
	for _, o := range f.Offsets {
		if rest := slices.DeleteFunc(s.Groups[o.Group], func(kept GroupOffset) bool { return kept == o }); len(rest) > 0 {
			s.Groups[o.Group] = rest
		} else {
			delete(s.Groups, o.Group)
		}
	}
}

// dropUndecidedTxns drops the transactions that have no recorded outcome. It is called when the zero_loss settings change or a lift ends.
// Fronts record no outcomes during a lift, so these transactions may have ended long ago.
func (s *State) dropUndecidedTxns() {
	if s.Sealed > 0 && s.Settings.Transactions {
		return
	}
	for _, p := range s.Producers {
		p.Txns = slices.DeleteFunc(p.Txns, func(t Txn) bool { return t.Outcome == Undecided })
	}
	if !s.Settings.Transactions {
		s.Producers = nil
		s.Groups = nil
		s.ProtectedAtSeal = false
	}
}

// PendingGroups returns the groups whose offsets must not be copied from the source now (Z14). A group is pending if a transaction commits
// offsets for it, and that transaction has a recorded EndTxn request but no outcome yet. Only EndTxn requests up to the given position of
// the zero-loss journal count.
func (s *State) PendingGroups(before int64) map[string]bool {
	groups := map[string]bool{}
	for _, t := range s.txns {
		if t.Intent <= before && s.outcomePending(t) {
			for _, o := range t.Offsets {
				groups[o.Group] = true
			}
		}
	}
	return groups
}
