package epoch

import (
	"fmt"
	"slices"
)

// Identity identifies one unbroken history of a partition's log, by cluster id, topic id and a random history id (the lineage). A failback
// compares identities, so that it never applies a stored last mirrored offset to a log that was recreated or emptied since (H7).
//
// The ids are opaque and are only compared for equality, except that CheckLoop orders cluster ids. TopicID is "" on a cluster without topic
// ids. Lineage is "" until Lockstep first empties the log or truncates it in LOG_ALIGNMENT. An existing topic keeps the empty Lineage in
// its first ledger entry, so that last mirrored offsets that were stored earlier stay valid.
type Identity struct {
	Cluster string
	TopicID string
	Lineage string
	// Before lists the log's earlier history ids, and the offset up to which each still applies. A log gets a new id when LOG_ALIGNMENT
	// truncates it, because it may then be mirrored from a third cluster (Renew). A [Pair] with the old id stays valid up to the truncation
	// offset.
	Before []Past
	// OwnTopicID is the brokers' own id of the topic, if Lockstep shows clients another id (TopicID). A last mirrored offset ([Pair]) that
	// was stored earlier may still have the brokers' id (W1).
	OwnTopicID string
}

// Past is an earlier history id (lineage) of a partition's log, with the offset Below up to which the log still has that history's records.
// It lets a failback use a last mirrored offset that was stored before the log got a new id.
type Past struct {
	Lineage string `json:"lineage"`
	Below   int64  `json:"below"`
}

// maxPast limits how many earlier history ids a log remembers in Identity.Before. A last mirrored offset that was stored with an even older
// id is void.
const maxPast = 16

// Renew returns id after a truncation to t, with lineage as the new id of the log's history. The records below t still belong to the older
// histories too.
func (id Identity) Renew(lineage string, t int64) Identity {
	n := id
	n.Lineage = lineage
	n.Before = lowerPast(append(slices.Clone(id.Before), Past{id.Lineage, t}), t)
	n.Before = n.Before[max(0, len(n.Before)-maxPast):]
	return n
}

// lowerPast returns the earlier histories that remain after a truncation to t, each limited to the offsets below t.
func lowerPast(past []Past, t int64) []Past {
	var out []Past
	for _, p := range past {
		p.Below = min(p.Below, t)
		if p.Below > 0 {
			out = append(out, p)
		}
	}
	return out
}

// Pair is the last mirrored leader epoch (LME) and the first offset that was not mirrored (LMO), which a failover stores for a partition.
// The copy and its source share the records with epoch <= LME and offset < LMO, so a failback truncates the rest (E3, E4). Cluster, TopicID
// and Lineage identify the source's log as it was at that time.
//
// A Pair changes only in the ledger write of a truncation or of a failover. A failover changes it only if LOG_ALIGNMENT has already
// truncated the log. Otherwise the Pair would cover records that were never compared with the source (F1).
type Pair struct {
	Cluster string
	TopicID string
	Lineage string
	LME     int32 // the last mirrored leader epoch, or -1
	LMO     int64 // the first offset that was not mirrored at the failover, or -1
	// Unsettled describes the transactions below the LMO that had not ended at the failover. It is nil if there were none.
	Unsettled *Unsettled
}

// NoPair returns (-1, -1), which says that the logs share nothing.
func NoPair() Pair { return Pair{LME: -1, LMO: -1} }

// None reports whether p covers no records.
func (p Pair) None() bool { return p.LME < 0 || p.LMO < 0 }

// String is "(LME, LMO)".
func (p Pair) String() string { return fmt.Sprintf("(%d, %d)", p.LME, p.LMO) }

// For returns the part of p that is valid for the log with the identity id (H7). That is p itself if cluster, topic id and history id
// match. If p has an earlier history id of that log, the result has a lower LMO. Otherwise the result is NoPair.
func (p Pair) For(id Identity) Pair {
	switch {
	case p.None():
		return NoPair()
	case p.Cluster != id.Cluster:
		return NoPair() // p is about another cluster's log.
	case p.TopicID != id.TopicID && (id.OwnTopicID == "" || p.TopicID != id.OwnTopicID):
		// Lockstep may show a copy under its source's topic id, so p may have either that id or the brokers' own (W1). p has neither, so it
		// is about another topic, such as a deleted topic of the same name.
		return NoPair()
	}

	if p.Lineage == id.Lineage {
		return p
	}
	for _, b := range id.Before {
		if b.Lineage == p.Lineage {
			p.LMO = min(p.LMO, b.Below)
			return p
		}
	}
	return NoPair()
}

// coversLess reports whether p covers fewer records than q.
func (p Pair) coversLess(q Pair) bool {
	if p.None() || q.None() {
		return p.None() && !q.None()
	}
	// The lower last mirrored offset (LMO) covers fewer records. The last mirrored epoch (LME) breaks a tie.
	return p.LMO < q.LMO || (p.LMO == q.LMO && p.LME < q.LME)
}

// ValidPair returns the highest last mirrored offset and epoch in pairs that is valid for the log id, or NoPair.
func ValidPair(pairs []Pair, id Identity) Pair {
	best := NoPair()
	for _, p := range pairs {
		if v := p.For(id); best.coversLess(v) {
			best = v
		}
	}
	return best
}

// PairHolder says which cluster's ledger has the last mirrored epoch and offset ([Pair]) by which a failback truncates: the source's
// ledger, the local ledger, or neither.
type PairHolder string

// These are the ledgers in which a [Pair] can be found.
const (
	HeldByNone   PairHolder = "none"
	HeldBySource PairHolder = "source" // the source has mirrored this cluster before
	HeldByUs     PairHolder = "own"    // this cluster has mirrored the source before (M4)
)

// ChoosePair returns the last mirrored epoch and offset by which LOG_ALIGNMENT truncates the local log. The source may have stored such a
// Pair about the local log, and this cluster may have stored one about the source's log. Each Pair proves that the logs share a prefix, so
// ChoosePair returns the larger one (M4).
func ChoosePair(sources []Pair, us Identity, own []Pair, source Identity) (Pair, PairHolder) {
	s := ValidPair(sources, us)
	o := ValidPair(own, source)
	switch {
	case s.None() && o.None():
		return NoPair(), HeldByNone
	case s.coversLess(o):
		return o, HeldByUs
	}
	return s, HeldBySource
}

// LowerPairs returns the last mirrored epochs and offsets after a truncation to t. A Pair above t becomes (epoch at t-1, t), and every Pair
// becomes void if the log was emptied. chain is the log's full epoch history (Log.Joined) before the truncation. The result must be stored
// in the same ledger write as the truncation, or a Pair would cover records that are gone (H7, F1).
func LowerPairs(pairs []Pair, chain Chain, t int64, emptied bool) []Pair {
	out := slices.Clone(pairs)
	for i := range out {
		p := &out[i]
		switch {
		case p.None():
		case emptied:
			p.LME = -1
			p.LMO = -1
		case t < p.LMO:
			p.LME = min(p.LME, chain.At(t-1))
			p.LMO = t
			if p.LME < 0 || t <= 0 {
				p.LME = -1
				p.LMO = -1
			}
		}
		p.Unsettled = newUnsettled(p.LeftOut(), p.Part())
	}
	return out
}

// SetPair returns pairs with p as the only last mirrored offset for p's cluster. The dropped elements are about former topics and former
// log histories of that cluster. Even if such an element is still valid through Identity.Before, p covers more records.
func SetPair(pairs []Pair, p Pair) []Pair {
	out := slices.DeleteFunc(slices.Clone(pairs), func(q Pair) bool { return q.Cluster == p.Cluster })
	return append(out, p)
}

// Reading is the outcome of looking up a partition's state in another cluster's ledger: the entry is absent, present, unreadable or
// malformed.
type Reading uint8

// These are the possible outcomes. The zero value is not an outcome.
const (
	Absent     Reading = iota + 1 // an authorised, read_committed read of the whole ledger found no entry
	Present                       // the ledger has an entry for the partition
	Unreadable                    // an ACL, an offline partition or a timeout stopped the read; not the same as Absent (M5)
	Garbled                       // the entry is malformed or of a newer format, which needs an operator
)

// SourceRecord is a partition's state as read from the source cluster's ledger, or the reason why it could not be read. A mirror uses it to
// detect mirror loops. If the source was itself a copy before, a failback finds in it how far that copy had got.
type SourceRecord struct {
	Reading Reading
	Err     string // for Unreadable and Garbled: what went wrong, with the entry's key
	Bare    bool   // for Unreadable: the source is itself a mirror's destination, and its address bypasses its proxy (H18)

	State   State
	Opening bool     // a switch has moved clients to the source, and the source's failover is about to follow
	Before  bool     // the mirror into the source has not yet truncated the source's log in LOG_ALIGNMENT
	From    string   // the id of the cluster that the source mirrors
	Path    []string // the ids of the clusters upstream of the source, From first
	Lineage string
	Past    []Past
	TopicID string // the source's topic id according to the ledger entry
	// StoppedAt is the time, in ms, of the source's failover. It is 0 if no failover is known.
	StoppedAt int64
	Pairs     []Pair
	// OwnTopicID is the brokers' own id of the topic, if the source's Lockstep shows clients another id (TopicID). A last mirrored offset
	// ([Pair]) that was stored earlier may still have the brokers' id (W1).
	OwnTopicID string
}

// Identity returns the identity of the source's log. cluster and topicID come from the source's current metadata, and the history id
// (Lineage) comes from the ledger entry. A log without an entry has the history id "".
func (s SourceRecord) Identity(cluster, topicID string) Identity {
	id := Identity{Cluster: cluster, TopicID: topicID}
	if s.Reading == Present && s.TopicID == topicID {
		id.Lineage = s.Lineage
		id.Before = s.Past
		id.OwnTopicID = s.OwnTopicID
	}
	return id
}

// PairsNow returns the last mirrored epochs and offsets that the source has stored. It returns none if the source's topic has been
// recreated since they were written (H7).
func (s SourceRecord) PairsNow(topicID string) []Pair {
	if s.Reading != Present || s.TopicID != topicID {
		return nil
	}
	return s.Pairs
}

// PathOf returns the ids of the upstream clusters of a partition that mirrors this source.
func (s SourceRecord) PathOf(cluster string) []string {
	path := []string{cluster}
	if s.Reading == Present && s.State.Active() {
		path = append(path, s.Path...)
	}
	return path
}

// LoopVerdict is the result of checking whether a mirror would form a loop, in which clusters copy a topic from each other. It says whether
// the mirror may proceed, must wait, or must fail.
type LoopVerdict uint8

// These are the results of CheckLoop. The zero value is not a result.
const (
	LoopNone LoopVerdict = iota + 1
	LoopWait             // check again later, because another cluster is about to fail over or to fail
	LoopFail             // go to FAILED with "mirror loop"
)

// CheckLoop decides whether mirroring this source would form a loop (M18). us is the local cluster id. before says that LOG_ALIGNMENT has
// not yet truncated the local log. Call CheckLoop after LOG_ALIGNMENT is in the ledger, so that at least one of two simultaneous failbacks
// detects the other. Repeat the call while mirroring, because clusters can be added upstream.
//
// A FAILED source is treated as mirroring, because a retry resumes its mirroring (F13). If only one cluster has truncated its log, that
// cluster continues and the other cluster fails. Otherwise the cluster with the largest id in the loop fails, and the other clusters wait
// for that failure. A cluster that has failed in this way without truncating may be mirrored. That is safe, because the failed cluster
// repeats the check before it truncates, and then finds the loop.
func CheckLoop(us string, before bool, cluster string, s SourceRecord) LoopVerdict {
	if s.Reading != Present || !s.State.Active() {
		return LoopNone // The source mirrors no other cluster.
	}
	if s.State == StateStopping {
		return LoopWait // The source is failing over, and will then mirror no other cluster.
	}
	i := slices.Index(s.Path, us)
	if s.From != us && i < 0 {
		return LoopNone // This cluster is not upstream of the source.
	}

	largest := max(us, cluster)
	for j := 0; j < i; j++ {
		largest = max(largest, s.Path[j])
	}
	switch {
	case before && !s.Before:
		return LoopFail // Only the source has truncated its log, so the source continues.
	case largest == us && before == s.Before:
		return LoopFail // Both clusters have truncated or neither has, and this cluster has the largest id in the loop.
	case !before && s.Before:
		return LoopNone // Only this cluster has truncated its log, so the source fails.
	case !before:
		return LoopNone // Both clusters have truncated, and another cluster has the largest id, so that cluster fails.
	case s.State == StateFailed && largest == cluster:
		return LoopNone // The source has the largest id and has failed. It will find the loop again before it truncates.
	case s.State == StateFailed:
		return LoopFail // The source has failed although its id is not the largest, and a retry would let it mirror again.
	}
	// Neither cluster has truncated, so this cluster waits until the cluster with the largest id fails.
	return LoopWait
}
