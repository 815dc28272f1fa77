package writeback

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// AtomicUnits groups late or diverged records into units that must be appended in one transaction, so that no original transaction is
// appended only in part (H20). The zero value is ready for use. Call Add for every record, in the order in which the records will be
// written.
//
// Within a partition, the commit marker identifies a transaction. Across partitions, only the producer id and epoch do, and before KIP-890
// many transactions share them. So if the records with one id and epoch lie in several partitions, they all form one unit.
type AtomicUnits struct {
	of    map[producerKey]*producerTxns
	bytes int64 // the total size of the records added so far
}

// producerTxns describes the transactions that one producer id and epoch has among the records to be appended. If they cover several
// partitions, they must all be appended in one transaction.
type producerTxns struct {
	parts          map[txnPart]*extent
	multiPartition bool // the transactions cover several partitions
	firstPartition partkey.Key
}

// txnPart identifies the records that one transaction wrote to one partition, by the partition and the offset of the commit marker. These
// records must be appended together.
type txnPart struct {
	partkey.Key
	commit int64
}

// extent is the position of one transaction's records within the sequence of all records to be appended. It is used to find out where the
// append may commit, and how large its transactions get.
type extent struct {
	from, to int64 // in bytes from the beginning of the sequence
	last     int64 // the offset of the transaction's last record in its partition
}

func partOf(r Record) (producerKey, txnPart) {
	return producerKey{r.Producer.ID, r.Producer.Epoch}, txnPart{partkey.Of(r.Topic, r.Partition), r.Producer.Commit}
}

// Add adds the next record.
func (u *AtomicUnits) Add(r Record) {
	from := u.bytes
	u.bytes += int64(r.size())
	if !r.transactional() {
		return
	}
	who, p := partOf(r)
	w := u.of[who]
	if w == nil {
		w = &producerTxns{parts: map[txnPart]*extent{}, firstPartition: p.Key}
		if u.of == nil {
			u.of = map[producerKey]*producerTxns{}
		}
		u.of[who] = w
	}
	w.multiPartition = w.multiPartition || p.Key != w.firstPartition
	if w.parts[p] == nil {
		w.parts[p] = &extent{from: from}
	}
	w.parts[p].to = u.bytes
	w.parts[p].last = r.Offset
}

// Linked returns the partitions of each unit that covers several partitions.
func (u *AtomicUnits) Linked() (all [][]partkey.Key) {
	for _, w := range u.of {
		if w.multiPartition {
			in := map[partkey.Key]bool{}
			for p := range w.parts {
				in[p.Key] = true
			}
			all = append(all, slices.Collect(maps.Keys(in)))
		}
	}
	return all
}

// maxTxnBytes returns the size of the largest transaction that the append needs. Units that overlap in the write order must share one
// transaction.
func (u *AtomicUnits) maxTxnBytes() (most int64) {
	var all []extent
	for _, w := range u.of {
		whole := extent{from: u.bytes}
		for _, e := range w.parts {
			whole.from = min(whole.from, e.from)
			whole.to = max(whole.to, e.to)
			all = append(all, *e)
		}
		if w.multiPartition {
			all = append(all, whole)
		}
	}
	slices.SortFunc(all, func(a, b extent) int { return cmp.Compare(a.from, b.from) })
	var run extent
	for _, e := range all {
		if e.from >= run.to {
			run.from = e.from
		}
		run.to = max(run.to, e.to)
		most = max(most, run.to-run.from)
	}
	return most
}

// unitTracker tracks which original transactions a Writer has appended only in part so far. The Writer may commit only when there are none.
type unitTracker struct {
	units *AtomicUnits
	open  map[*extent]bool // the unfinished parts of the units that have begun
	begun map[*producerTxns]bool
	ended map[*extent]bool
}

func newUnitTracker(u *AtomicUnits) unitTracker {
	return unitTracker{u, map[*extent]bool{}, map[*producerTxns]bool{}, map[*extent]bool{}}
}

func (p *unitTracker) advance(r Record) {
	if !r.transactional() {
		return
	}
	who, at := partOf(r)
	w := p.units.of[who]
	if w == nil || w.parts[at] == nil || p.ended[w.parts[at]] {
		return
	}
	if w.multiPartition && !p.begun[w] {
		p.begun[w] = true
		for _, e := range w.parts {
			p.open[e] = true
		}
	}
	if e := w.parts[at]; r.Offset == e.last {
		delete(p.open, e)
		p.ended[e] = true
	} else {
		p.open[e] = true
	}
}

// SplitTxns finds the transactions of which the operator's filters for an import choose some records but not all. The import skips these
// transactions. The zero value is ready for use.
type SplitTxns struct {
	of map[producerKey]map[txnPart]*txnSelection
}

// txnSelection says whether an import's filters have chosen some records of one transaction, and whether they have omitted some. If both
// are true, the filters split the transaction.
type txnSelection struct{ someChosen, someOmitted bool }

// Add adds a record. chosen says whether the operator's filters have chosen it.
func (s *SplitTxns) Add(r Record, chosen bool) {
	if !r.transactional() {
		return
	}
	who, p := partOf(r)
	if s.of == nil {
		s.of = map[producerKey]map[txnPart]*txnSelection{}
	}
	if s.of[who] == nil {
		s.of[who] = map[txnPart]*txnSelection{}
	}
	if s.of[who][p] == nil {
		s.of[who][p] = &txnSelection{}
	}
	c := s.of[who][p]
	c.someChosen = c.someChosen || chosen
	c.someOmitted = c.someOmitted || !chosen
}

// End must be called after the last Add. If a producer epoch has only one commit marker in each partition, End treats all its records as
// one transaction.
func (s *SplitTxns) End() {
	for _, parts := range s.of {
		var whole txnSelection
		in := map[partkey.Key]bool{}
		for p, c := range parts {
			in[p.Key] = true
			whole = txnSelection{whole.someChosen || c.someChosen, whole.someOmitted || c.someOmitted}
		}
		if len(in) == len(parts) {
			for _, c := range parts {
				*c = whole
			}
		}
	}
}

// Has reports whether the record's transaction is chosen only in part.
func (s *SplitTxns) Has(r Record) bool {
	if !r.transactional() {
		return false
	}
	who, p := partOf(r)
	c := s.of[who][p]
	return c != nil && c.someChosen && c.someOmitted
}
