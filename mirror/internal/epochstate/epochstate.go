// Package epochstate converts between a partition's state in the ledger and the types of package epoch. It does no I/O.
package epochstate

import (
	"crypto/rand"
	"encoding/hex"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// BookOf returns the part of a partition's state in the ledger that package epoch works on. self is the destination's cluster id.
func BookOf(r *ledger.PartitionState, self string) epoch.Book {
	return epoch.Book{
		State: r.State, Previous: r.Previous, Log: &r.Log, Shadow: r.Shadow, Lacks: r.Lacks, Plain: r.Plain,
		Self:   epoch.Identity{Cluster: self, TopicID: IDText(r.TopicID), Lineage: r.Lineage, Before: r.Past},
		Source: epoch.Identity{Cluster: r.SourceCluster, TopicID: IDText(r.SourceTopicID), Lineage: r.SourceLineage, Before: r.SourcePast},
		Pairs:  pairsOf(r.Pairs),
	}
}

// SetBook is the inverse of [BookOf]. After package epoch has changed b, SetBook copies the changes back into r, the partition's state in
// the ledger. The topic ids and the destination's cluster id in b are read-only, and are not copied back.
func SetBook(r *ledger.PartitionState, b epoch.Book) {
	r.State = b.State
	r.Log = *b.Log
	r.Shadow = b.Shadow
	r.Lacks = b.Lacks
	r.Plain = b.Plain
	r.Lineage = b.Self.Lineage
	r.Past = b.Self.Before

	r.Pairs = r.Pairs[:0:0]
	for _, p := range b.Pairs {
		r.Pairs = append(r.Pairs, ledger.LastMirrored{
			Cluster:   p.Cluster,
			TopicID:   ParseID(p.TopicID),
			Lineage:   p.Lineage,
			LME:       p.LME,
			LMO:       p.LMO,
			Unsettled: p.Unsettled,
		})
	}
}

func pairsOf(ps []ledger.LastMirrored) []epoch.Pair {
	out := make([]epoch.Pair, 0, len(ps))
	for _, p := range ps {
		out = append(out, epoch.Pair{
			Cluster:   p.Cluster,
			TopicID:   IDText(p.TopicID),
			Lineage:   p.Lineage,
			LME:       p.LME,
			LMO:       p.LMO,
			Unsettled: p.Unsettled,
		})
	}
	return out
}

// SetWorkLog replaces the log in r that the mirror is writing to. While the records of a compacted partition are being copied a second
// time, that log is r.Shadow. Otherwise it is r.Log.
func SetWorkLog(r *ledger.PartitionState, l *epoch.Log) {
	b := BookOf(r, "").WithWork(l)
	r.Log = *b.Log
	r.Shadow = b.Shadow
}

// Truncated returns the partition's state b after a truncation. The argument was is the log before the truncation, and next is the log
// after it.
//
// The state also says how far the log equals other clusters' logs, and how far it equals its own earlier histories. Truncated lowers these
// limits to the log's new end. They must be stored together with the truncation. Otherwise the ledger would state that both clusters share
// records that are gone (H7, F1).
func Truncated(b epoch.Book, was, next *epoch.Log) epoch.Book {
	t := next.Open().VStart
	b.Pairs = epoch.LowerPairs(b.Pairs, was.Chain, t, len(next.Chain) == 0)
	b.Self.Before = slices.Clone(b.Self.Before)
	for i := range b.Self.Before {
		b.Self.Before[i].Below = min(b.Self.Before[i].Below, t)
	}
	b.Log = next
	return b
}

// SourceOf converts a partition's entry in the source's ledger to the type that package epoch uses.
func SourceOf(p *ledger.Partition) epoch.SourceRecord {
	if p == nil {
		return epoch.SourceRecord{Reading: epoch.Absent}
	}
	if p.Err != nil {
		return epoch.SourceRecord{Reading: epoch.Garbled, Err: p.Err.Error()}
	}
	r := p.Record
	var at int64
	if r.Left != nil && r.State == epoch.StateStopped {
		at = r.Left.At.UnixMilli()
	}
	return epoch.SourceRecord{
		StoppedAt: at,
		Reading:   epoch.Present, State: r.State, Before: epoch.Book{Log: &r.Log}.BeforeCut(), From: r.SourceCluster, Path: r.Path,
		Lineage: r.Lineage, Past: r.Past, TopicID: IDText(r.TopicID), Pairs: pairsOf(r.Pairs),
	}
}

// IDText formats a topic id for package epoch. The zero id becomes "".
func IDText(id ledger.ID) string {
	b, _ := id.MarshalText()
	return string(b)
}

// ParseID is the inverse of IDText.
func ParseID(s string) (id ledger.ID) {
	_ = id.UnmarshalText([]byte(s)) // There is no error, because s always comes from IDText.
	return id
}

// VisibleStart returns the lowest offset at which clients can find a record in the log.
func VisibleStart(l *epoch.Log) int64 {
	if len(l.Spans) == 0 {
		return l.Start
	}
	return max(l.Start, l.Spans[0].VStart)
}

// NewLineage returns a random id for a new history of a log.
func NewLineage() string {
	b := make([]byte, 16)
	_, _ = rand.Read(b)
	return hex.EncodeToString(b)
}
