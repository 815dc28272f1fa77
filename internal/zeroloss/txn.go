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
	// the journal position of the entry that announced the transaction's EndTxn; set once the transaction has committed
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
	// Since is how far the step's writer had read the journal before it sent its request to the source. The step is ignored if a newer
	// entry may have overtaken it, because the step could then be applied to the producer's next transaction (Z12).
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
// uses it to keep or drop the transaction as a whole. A Txn is kept while it is in progress, while a partition's copy lacks its marker, or
// while it is its producer's latest.
type Txn struct {
	Identity
	BeganAt   int64         `json:"began"`
	Offsets   []GroupOffset `json:"offsets,omitempty"` // cleared when the outcome is recorded
	Intent    int64         `json:"intent,omitempty"`
	Locations []TxnLocation `json:"covers,omitempty"`
	Outcome   Outcome       `json:"outcome,omitempty"`
}

// TxnLocation identifies a transaction's records in one partition, so that they can be matched with the outcome in the zero-loss journal.
// It consists of the partition and an offset, End, up to which the partition was copied just before the EndTxn request. The transaction is
// the one that its producer has open at that offset.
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
		return false // No instance has taken the partition over in the journal, so there is no copy to wait for.
	case p.MaxStable >= c.End:
		return false // All transactions below MaxStable have their markers on the destination.
	}
	// The copy may have reached the source's end after the EndTxn was announced, and still end below the transaction's records. Then the
	// source has a different log now, in which the marker will never appear.
	anotherLog := p.ComparedAt > t.Intent && p.MaxSafe < c.End
	return !anotherLog
}

func (s *State) awaitsAnyMarker(t *Txn) bool {
	return slices.ContainsFunc(t.Locations, func(c TxnLocation) bool { return s.awaitsMarker(t, c) })
}

// outcomePending reports whether the source may have committed t, although a failover would leave its records out because the journal has
// no outcome yet.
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

// Ready reports whether the journal would accept a step now. If not, the step must wait. A step that announces an EndTxn waits for two
// things:
//   - The progress reported for its partitions must be about the source's current logs.
//   - Any other transaction that commits an offset for the same group and partition must have its outcome. The step's transaction may have
//     continued from that offset (Z13).
func (s *State) Ready(st *TxnStep) bool {
	if s.Sealed > 0 || !st.Intent {
		// The first partition that fails over seals the journal. All later steps are ignored, because all partitions must use the same
		// outcomes (Z11). Without a seal, only a step that announces an EndTxn may have to wait.
		return s.Sealed == 0
	}

	for _, k := range st.Partitions {
		p := s.Part(k)
		// The partition is held if zero_loss selects it, an instance has taken it over (History is set), and it doesn't have to catch up
		// first.
		held := s.Covers(k.Topic) && p.History != "" && !p.Behind
		if held && p.ComparedAt == 0 {
			return false // The copy has never reached the source's end, so the reported progress may be about an earlier log.
		}
	}

	own := s.undecidedTxn(st.ID, st.Identity)
	if own == nil || own.Intent > 0 {
		return true // The transaction has no offsets in the journal, or an earlier attempt has already announced its EndTxn.
	}
	shared := func(o GroupOffset) bool { return slices.ContainsFunc(own.Offsets, o.sameGroupPartition) }
	for _, t := range s.txns {
		if t != own && s.outcomePending(t) && slices.ContainsFunc(t.Offsets, shared) {
			return false
		}
	}
	return true
}

// HasStep reports whether the state contains everything that st says. at is the journal position at which st was written.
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

// HasNewerIntent reports whether an EndTxn of st's producer was announced in the journal after position st.Since, that is, after st's
// request was sent to the source.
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
		// The step's writer had not yet read the entry that put the current settings into force. That entry has dropped all undecided
		// transactions.
		return
	case p != nil && st.Since < p.ChangedAt:
		// Another entry for the producer has overtaken the step, so the step could wrongly be applied to the next transaction (Z12).
		return
	case p == nil && st.Since < s.Forgotten:
		return // The step may have been overtaken by an entry for this producer, whom the journal has forgotten since.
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
		// The coordinator has shown that this transactional id has no other open transaction. So drop the id's other transactions, unless a
		// copy still lacks their markers.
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

// applyIntent records that an EndTxn for t is about to be sent, and how far each of t's partitions is copied. It keeps the locations that
// an earlier attempt has recorded. The earlier EndTxn may have succeeded, and the copies may already be past its markers.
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
		// Touching the producer makes the journal ignore delayed steps of the aborted transaction.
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
	// Producers lists transactional ids that have no open transaction. An id is not removed if it has changed after the journal position
	// Since.
	Producers []string `json:"producers,omitempty"`
	Since     int64    `json:"since,omitempty"`
	// Offsets lists consumer offsets that have been replaced by commits outside of transactions.
	Offsets []GroupOffset `json:"offsets,omitempty"`
}

// IdleProducers returns the transactional ids that have not changed after the journal position since, and whose transaction markers are all
// copied.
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

// dropUndecidedTxns drops the transactions without an outcome when settings are put into force or a lift ends. During a lift, fronts may
// have let these transactions end without recording it.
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

// PendingGroups returns the groups for which a transaction without a recorded outcome commits offsets. It considers only transactions whose
// EndTxn was announced at or before the given journal position. These groups' offsets must not be copied from the source (Z14).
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
