package epoch

import (
	"fmt"
	"slices"
)

// Identity names one unbroken history of a partition's log, so that a pair can't outlive the log that it describes
// (H7). Its ids are opaque and are only compared for equality, except that CheckLoop orders cluster ids. TopicID is ""
// on a cluster without topic ids.
//
// Lineage is "" for a log that Lockstep has never emptied. The first ledger record of an existing topic keeps that
// value, so that pairs written before it stay valid.
type Identity struct {
	Cluster string
	TopicID string
	Lineage string
	// Before lists the log's earlier lineages and how much of each remains. A log that is cut and then filled from a
	// third cluster gets a new lineage (Renew). Pairs that name the old one stay valid up to the cut.
	Before []Past
	// OwnTopicID is the brokers' id of the topic, if the log's Lockstep shows
	// another one in TopicID. Older pairs name it (W1).
	OwnTopicID string
}

// Past is an earlier lineage. The log's records below the offset Below still belong to it.
type Past struct {
	Lineage string `json:"lineage"`
	Below   int64  `json:"below"`
}

// maxPast limits the length of Before. Pairs that name an even older lineage are void.
const maxPast = 16

// Renew returns id with a new lineage after a cut to t. The records below t still belong to the older lineages.
func (id Identity) Renew(lineage string, t int64) Identity {
	n := id
	n.Lineage = lineage
	n.Before = lowerPast(append(slices.Clone(id.Before), Past{id.Lineage, t}), t)
	n.Before = n.Before[max(0, len(n.Before)-maxPast):]
	return n
}

// lowerPast returns the lineages that remain after a cut to t.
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

// Pair proves that a log shares the records with epoch <= LME and offset < LMO with another cluster's log (E3, E4).
// Cluster, TopicID and Lineage identify the other log as it was then. A pair changes only in the ledger write of a cut,
// or in a stop that follows phase one's cut. An earlier stop would store a pair for records that were never compared
// (F1).
type Pair struct {
	Cluster string
	TopicID string
	Lineage string
	LME     int32 // the last mirrored leader epoch, or -1
	LMO     int64 // the position at the stop, or -1
	// Unsettled is nil if every transaction below the LMO had ended there.
	Unsettled *Unsettled
}

// NoPair returns (-1, -1), which says that the logs share nothing.
func NoPair() Pair { return Pair{LME: -1, LMO: -1} }

// None reports whether the pair proves nothing.
func (p Pair) None() bool { return p.LME < 0 || p.LMO < 0 }

// String is "(LME, LMO)".
func (p Pair) String() string { return fmt.Sprintf("(%d, %d)", p.LME, p.LMO) }

// For returns the part of the pair that is valid for the log id (H7). That is p itself if cluster, topic id and lineage
// match, and a lowered pair if p names an earlier lineage of id. Otherwise it is NoPair.
func (p Pair) For(id Identity) Pair {
	switch {
	case p.None():
		return NoPair()
	case p.Cluster != id.Cluster:
		return NoPair() // The pair is about another cluster's log.
	case p.TopicID != id.TopicID && (id.OwnTopicID == "" || p.TopicID != id.OwnTopicID):
		// Lockstep may show a copy under its source's topic id, so a pair may name that id or the brokers' own (W1). This one
		// names neither, so it is about another topic, such as a deleted one of the same name.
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

// below reports whether p proves less than q.
func (p Pair) below(q Pair) bool {
	if p.None() || q.None() {
		return p.None() && !q.None()
	}
	// The pair with the lower last mirrored offset (LMO) covers fewer records. The last mirrored epoch (LME) breaks a tie.
	return p.LMO < q.LMO || (p.LMO == q.LMO && p.LME < q.LME)
}

// ValidPair returns the largest pair that is valid for id, or NoPair.
func ValidPair(pairs []Pair, id Identity) Pair {
	best := NoPair()
	for _, p := range pairs {
		if v := p.For(id); best.below(v) {
			best = v
		}
	}
	return best
}

// PairHolder says which cluster's ledger holds a pair.
type PairHolder string

// These are the possible holders of a pair.
const (
	HeldByNone   PairHolder = "none"
	HeldBySource PairHolder = "source" // the source has mirrored this cluster before
	HeldByUs     PairHolder = "own"    // this cluster has mirrored the source before (M4)
)

// ChoosePair returns the pair for phase one. It takes the larger of the source's valid pair for this log and this log's
// valid pair for the source, since each proves a common prefix (M4).
func ChoosePair(sources []Pair, us Identity, own []Pair, source Identity) (Pair, PairHolder) {
	s := ValidPair(sources, us)
	o := ValidPair(own, source)
	switch {
	case s.None() && o.None():
		return NoPair(), HeldByNone
	case s.below(o):
		return o, HeldByUs
	}
	return s, HeldBySource
}

// LowerPairs returns the pairs after a cut to t. A pair above t becomes (epoch at t-1, t), and all pairs become void if
// the log was emptied. chain is the joined chain of the log before the cut. The result must be stored in the same
// ledger write as the cut, or a pair would vouch for records that are gone (H7, F1).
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
		p.Unsettled = unsettled(p.LeftOut(), p.Part())
	}
	return out
}

// SetPair returns pairs with p as the only pair for p's cluster. Pairs for that cluster's former topics and lineages
// could become valid again only through Before, and there p proves more.
func SetPair(pairs []Pair, p Pair) []Pair {
	out := slices.DeleteFunc(slices.Clone(pairs), func(q Pair) bool { return q.Cluster == p.Cluster })
	return append(out, p)
}

// Reading is the outcome of reading another cluster's ledger record.
type Reading uint8

// These are the possible outcomes. The zero value is not an outcome.
const (
	Absent     Reading = iota + 1 // an authorised, read_committed read of the whole ledger found no record
	Present                       // there is a record
	Unreadable                    // an ACL, an offline partition or a timeout stopped the read; not the same as Absent (M5)
	Garbled                       // the record is malformed or of a newer format, which needs an operator
)

// SourceRecord is the result of reading a partition's record from the source's ledger.
type SourceRecord struct {
	Reading Reading
	Err     string // Unreadable, Garbled: what went wrong, with the key
	Bare    bool   // Unreadable: the source is a mirror, reached past its proxy (H18)

	State   State
	Opening bool     // a switch has brought clients to the source, whose stop follows in a moment
	Before  bool     // the source's own mirror has yet to make phase one's cut
	From    string   // the id of the cluster that the source mirrors
	Path    []string // the ids of the clusters upstream of the source, From first
	Lineage string
	Past    []Past
	TopicID string // the source's topic id according to the record
	// StoppedAt is the time, in ms, at which the source stopped mirroring. It is 0 if no stop is known.
	StoppedAt int64
	Pairs     []Pair
	// OwnTopicID is the brokers' id of the topic, if the log's Lockstep shows
	// another one in TopicID. Older pairs name it (W1).
	OwnTopicID string
}

// Identity returns the identity of the source's log. cluster and topicID come from the source's current metadata, and
// the lineage comes from the record. A log without a record has the lineage "".
func (s SourceRecord) Identity(cluster, topicID string) Identity {
	id := Identity{Cluster: cluster, TopicID: topicID}
	if s.Reading == Present && s.TopicID == topicID {
		id.Lineage = s.Lineage
		id.Before = s.Past
		id.OwnTopicID = s.OwnTopicID
	}
	return id
}

// PairsNow returns the source's pairs, or none if its topic has been recreated since they were written (H7).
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

// LoopVerdict is the outcome of the loop check.
type LoopVerdict uint8

// These are the results of CheckLoop. The zero value is not a result.
const (
	LoopNone LoopVerdict = iota + 1
	LoopWait             // check again, because the other side is about to decide
	LoopFail             // go to FAILED with "mirror loop"
)

// CheckLoop decides whether mirroring this source closes a loop (M18). us is the local cluster id, and before says that
// phase one's cut is still to come. Call it after LOG_ALIGNMENT is in the ledger, so that at least one of two
// simultaneous starts sees the other. Repeat it while mirroring, because paths can grow upstream.
//
// A FAILED source counts as mirroring, because a retry takes it back there (F13). If only one side has cut, it
// continues and the other fails. Otherwise the cluster with the largest id in the loop fails, and the others wait for
// that. Once it is FAILED and has not cut, it may be mirrored, because it must check again before it cuts and will then
// find the loop.
func CheckLoop(us string, before bool, cluster string, s SourceRecord) LoopVerdict {
	if s.Reading != Present || !s.State.Active() {
		return LoopNone // The source mirrors nobody.
	}
	if s.State == StateStopping {
		return LoopWait // The source is failing over, and will then mirror nobody.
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
		return LoopFail // Only the source has cut its log, so it goes on.
	case largest == us && before == s.Before:
		return LoopFail // Both have cut or neither has, and this cluster has the largest id in the loop.
	case !before && s.Before:
		return LoopNone // Only this cluster has cut its log, so the source fails.
	case !before:
		return LoopNone // Both have cut, and the cluster with the largest id fails.
	case s.State == StateFailed && largest == cluster:
		return LoopNone // The source has given way, and will find the loop again before it cuts.
	case s.State == StateFailed:
		return LoopFail // The source has failed although its id is not the largest, and a retry would let it mirror again.
	}
	// Neither has cut, so this cluster waits for the one with the largest id to fail.
	return LoopWait
}
