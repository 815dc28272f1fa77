package epoch

import (
	"fmt"
	"slices"
)

// Identity identifies one unbroken history of a partition's log, by cluster id, topic id and a random history id (the lineage). A failback
// compares identities, so that it never applies a stored last mirrored offset to a log that was recreated or emptied since (H7).
//
// The ids are opaque and are only compared for equality, except that CheckLoop orders cluster ids. TopicID is "" on a cluster without topic
// ids.
//
// Lineage is "" until Lockstep first empties the log or truncates it in LOG_ALIGNMENT. Merely adding an existing topic to the ledger
// doesn't change Lineage. So an offset that another cluster has stored about that topic stays valid.
type Identity struct {
	Cluster string
	TopicID string
	Lineage string
	// Before lists the log's earlier history ids, and the offset up to which each still applies. A log gets a new id whenever LOG_ALIGNMENT
	// truncates it, because different records will follow, possibly from a third cluster. A last mirrored offset that was stored with the
	// old id ([Pair]) stays valid up to the truncation offset.
	Before []Past
	// OwnTopicID is the topic's id on the brokers. It is set if clients see a different TopicID, because Lockstep shows a copy under the id
	// of its source. A failover may have stored either of the two ids with its last mirrored offset (W1).
	OwnTopicID string
}

// Past is an id that a partition's log had before a truncation. A log gets a new random id (its lineage) whenever LOG_ALIGNMENT truncates
// it. The records below the offset Below are the same as under the old id. So for these records, a failback can still use a last mirrored
// offset that was stored with the old id.
type Past struct {
	Lineage string `json:"lineage"`
	Below   int64  `json:"below"`
}

// maxPast limits how many of its former ids a log remembers (Identity.Before). A log gets a new id at each failback. What a failover has
// stored under a forgotten id is void.
const maxPast = 16

// Renew returns the log's identity after a truncation to t. The log's history gets the new id lineage. The previous id is added to Before,
// because it still applies to the records below t.
func (id Identity) Renew(lineage string, t int64) Identity {
	n := id
	n.Lineage = lineage
	n.Before = lowerPast(append(slices.Clone(id.Before), Past{id.Lineage, t}), t)
	n.Before = n.Before[max(0, len(n.Before)-maxPast):]
	return n
}

// lowerPast updates the list of a log's former ids for a truncation to t. Afterwards each id applies only to offsets below t. An id that
// applies to no offset is dropped.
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

// Pair says up to where a partition's copy equals its source, and is stored by a failover. It has the last mirrored leader epoch (LME), and
// the offset after the last mirrored one (LMO). The two logs share the records with epoch <= LME and offset < LMO, so a failback truncates
// the rest (E3, E4). Cluster, TopicID and Lineage identify the source's log at the time of the failover (see [Identity]).
//
// A Pair changes only in the ledger write of a truncation or of a failover. If a failover interrupts a failback before the failback has
// truncated the log, the Pair stays unchanged. A new Pair would include records that were never compared with the source (F1).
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

// For returns p, the end of the records that a failover found mirrored, as far as p still applies to the log with the identity id (H7). If
// p was stored about exactly that log, the result is p. If a failback has truncated the log since, the result ends at the truncation offset
// at most. If p is about another log, the result is NoPair.
func (p Pair) For(id Identity) Pair {
	switch {
	case p.None():
		return NoPair()
	case p.Cluster != id.Cluster:
		return NoPair() // p is about another cluster's log.
	case p.TopicID != id.TopicID && (id.OwnTopicID == "" || p.TopicID != id.OwnTopicID):
		// p is about another topic, such as a deleted topic of the same name. Two ids are compared because a copy has two: the source's id,
		// which clients see, and the brokers' own (W1).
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

// ValidPair selects the elements of pairs that apply to the log identified by id, and returns the one that covers the most records. It
// returns NoPair if none applies.
func ValidPair(pairs []Pair, id Identity) Pair {
	best := NoPair()
	for _, p := range pairs {
		if v := p.For(id); best.coversLess(v) {
			best = v
		}
	}
	return best
}

// PairHolder says where a failback has found the offset up to which the two clusters share their records ([Pair]). An earlier failover
// stored that offset either in the source's ledger or in the destination's own, or it is in neither.
type PairHolder string

// These are the ledgers in which a failback can find the offset up to which both clusters share their records.
const (
	HeldByNone   PairHolder = "none"
	HeldBySource PairHolder = "source" // the source has mirrored this cluster before
	HeldByUs     PairHolder = "own"    // this cluster has mirrored the source before (M4)
)

// ChoosePair returns the epoch and offset up to which the destination's log equals the source's. LOG_ALIGNMENT truncates everything beyond
// them.
//
// Either cluster may have mirrored the other in the past, and stored at its failover how far the copy had got. sources is what the source
// has stored, and own is what the destination has stored. Each such Pair proves that the logs share a prefix, so ChoosePair returns the
// Pair with the longer prefix (M4).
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

// LowerPairs updates pairs for a truncation to t. Each Pair says up to which epoch and offset the log equals another cluster's log. A Pair
// that reaches beyond t is lowered to the offset t and the epoch at t-1. If the log was emptied, every Pair becomes void. chain is the
// log's full leader epoch history before the truncation.
//
// The result must be stored in the same ledger write as the truncation, or a Pair would cover records that are gone (H7, F1).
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

// SetPair returns pairs with p added, and with all other elements about p's cluster removed. Each element says how far a log of some
// cluster was mirrored. The removed elements describe deleted topics or earlier states of the log. They are either void, or cover fewer
// records than p.
func SetPair(pairs []Pair, p Pair) []Pair {
	out := slices.DeleteFunc(slices.Clone(pairs), func(q Pair) bool { return q.Cluster == p.Cluster })
	return append(out, p)
}

// Reading is the outcome of looking up a partition's state in another cluster's ledger: the entry is absent, present, unreadable or
// malformed. A mirror must know whether its source is or was itself a copy, so it must not mistake a failed read for an absent entry.
type Reading uint8

// These are the outcomes of looking up a partition in another cluster's ledger. The zero value is not an outcome.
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
	// Bare gives a reason for Unreadable: the source's topic is itself a copy, but the mirror connects directly to the source's brokers.
	// Only the source's proxy shows that topic's right offsets (H18).
	Bare bool

	State State
	// Opening says that the source's partition is itself still a copy, but is about to be failed over, because a switch has moved the
	// clients to that cluster.
	Opening bool
	// Before applies if the source's partition is itself a copy of some cluster. It says that this partition has not been truncated in
	// LOG_ALIGNMENT yet.
	Before  bool
	From    string   // the id of the cluster that the source mirrors
	Path    []string // the ids of the clusters upstream of the source, From first
	Lineage string
	Past    []Past
	TopicID string // the source's topic id according to the ledger entry
	// StoppedAt is the time, in ms, of the source's failover. It is 0 if no failover is known.
	StoppedAt int64
	Pairs     []Pair
	// OwnTopicID is the topic's id on the source's brokers. It is set if the topic is itself a copy, which Lockstep shows under the
	// original's id (TopicID). A failover may have stored either of the two ids with its last mirrored offset (W1).
	OwnTopicID string
}

// Identity returns the identity of the source's log. cluster and topicID come from the source's current metadata. s adds the Lineage, a
// random id that changes whenever Lockstep truncates the log for a failback. If the source's ledger has no entry for the log, the Lineage
// is "".
func (s SourceRecord) Identity(cluster, topicID string) Identity {
	id := Identity{Cluster: cluster, TopicID: topicID}
	if s.Reading == Present && s.TopicID == topicID {
		id.Lineage = s.Lineage
		id.Before = s.Past
		id.OwnTopicID = s.OwnTopicID
	}
	return id
}

// PairsNow applies to a source that was itself a copy, and was failed over. It returns the epochs and offsets up to which that copy had
// been mirrored. It returns none if the source's topic has been recreated since the failover (H7).
func (s SourceRecord) PairsNow(topicID string) []Pair {
	if s.Reading != Present || s.TopicID != topicID {
		return nil
	}
	return s.Pairs
}

// PathOf returns the ids of the clusters through which records pass on their way to this cluster, nearest first. The first is cluster, the
// id of the source. If the source itself mirrors another cluster, the source's own path follows.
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
	// LoopWait means that the caller must check again later. Either the source is being failed over, which ends its mirroring, or another
	// cluster in the loop is expected to go to FAILED.
	LoopWait
	LoopFail // go to FAILED with "mirror loop"
)

// CheckLoop decides whether mirroring the source would form a loop (M18). us is the local cluster's id, cluster is the source's id, and s
// is the partition's state in the source's ledger. The parameter before is true if LOG_ALIGNMENT has not yet truncated the local log.
//
// Call CheckLoop after LOG_ALIGNMENT is in the ledger, so that at least one of two simultaneous failbacks detects the other. Repeat the
// call while mirroring, because clusters can be added upstream.
//
// In a loop, one cluster's partition must go to FAILED:
//   - If only one cluster has truncated its log, the other cluster gives way.
//   - If both or neither have truncated, the cluster with the largest id gives way. The others wait for that, unless they have truncated
//     already.
//
// A FAILED source still counts as mirroring, because a retry resumes its mirroring (F13). The exception is a source that gave way because
// of its id, before it truncated. Mirroring that source is safe, because its retry would find the loop again before truncating.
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
		// The source is FAILED, but not because it gave way in this loop, since its id is not the largest. A retry could let it mirror
		// again, so this cluster must give way.
		return LoopFail
	}
	// Neither cluster has truncated, so this cluster waits until the cluster with the largest id fails.
	return LoopWait
}
