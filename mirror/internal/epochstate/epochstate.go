// Package epochstate translates between the ledger's records and the terms of package epoch. It does no I/O.
package epochstate

import (
	"crypto/rand"
	"encoding/hex"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Of is the part of a record that epoch's rules change; self is the
// destination's cluster id.
func Of(r *ledger.PartitionState, self string) epoch.Book {
	return epoch.Book{
		State: r.State, Previous: r.Previous, Log: &r.Log, Shadow: r.Shadow, Lacks: r.Lacks, Plain: r.Plain,
		Self:   epoch.Identity{Cluster: self, TopicID: IDText(r.TopicID), Lineage: r.Lineage, Before: r.Past},
		Source: epoch.Identity{Cluster: r.SourceCluster, TopicID: IDText(r.SourceTopicID), Lineage: r.SourceLineage, Before: r.SourcePast},
		Pairs:  pairsOf(r.Pairs),
	}
}

// Set puts a changed book into a record. It leaves out the topic ids and the destination's cluster id, which
// package epoch must not change.
func Set(r *ledger.PartitionState, b epoch.Book) {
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
			TopicID:   ID(p.TopicID),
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

// SetWork replaces the log in r that is written to: the shadow, if there is one.
func SetWork(r *ledger.PartitionState, l *epoch.Log) {
	b := Of(r, "").WithWork(l)
	r.Log = *b.Log
	r.Shadow = b.Shadow
}

// Lowered returns b after a cut from log was to log next. It lowers the pairs and the earlier lineages too, which must
// be written together with the cut, or a pair would vouch for records that are gone (H7, F1).
func Lowered(b epoch.Book, was, next *epoch.Log) epoch.Book {
	t := next.Open().VStart
	b.Pairs = epoch.LowerPairs(b.Pairs, was.Chain, t, len(next.Chain) == 0)
	b.Self.Before = slices.Clone(b.Self.Before)
	for i := range b.Self.Before {
		b.Self.Before[i].Below = min(b.Self.Before[i].Below, t)
	}
	b.Log = next
	return b
}

// Source converts an entry of the source's ledger for package epoch.
func Source(p *ledger.Partition) epoch.SourceRecord {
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

// ID is the inverse of IDText.
func ID(s string) (id ledger.ID) {
	_ = id.UnmarshalText([]byte(s)) // s always comes from IDText
	return id
}

// ShownStart returns the first offset that a log can have a record at.
func ShownStart(l *epoch.Log) int64 {
	if len(l.Spans) == 0 {
		return l.Start
	}
	return max(l.Start, l.Spans[0].VStart)
}

// NewLineage names a new history of a log.
func NewLineage() string {
	b := make([]byte, 16)
	_, _ = rand.Read(b)
	return hex.EncodeToString(b)
}
