package writeback

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// AtomicUnits groups diverged records into units, before they are appended to the cluster in use. Each unit must be appended in one
// transaction, so that no producer's transaction is appended only in part (H20). The zero value is ready for use. Call Add for every
// record, in the order in which the records will be written.
//
// Within a partition, the commit marker identifies a transaction. Across partitions, a transaction can be recognised only by its producer
// id and epoch. Before KIP-890, many transactions share these. So if the records with one id and epoch lie in several partitions, they all
// form one unit.
type AtomicUnits struct {
	of    map[producerKey]*producerTxns
	bytes int64 // the total size of the records added so far
}

// producerTxns lists the transactions that one producer id and epoch has among the diverged records. Across partitions, these transactions
// can't be told apart. So if they cover several partitions, Lockstep must append them all to the cluster in use in a single transaction.
type producerTxns struct {
	parts          map[txnPart]*extent
	multiPartition bool // the transactions cover several partitions
	firstPartition partkey.Key
}

// txnPart identifies the diverged records that one transaction wrote to one partition, by the partition and the offset of the commit
// marker. When Lockstep appends these records to the cluster in use, it must commit them together.
type txnPart struct {
	partkey.Key
	commit int64
}

// extent says where the records of one producer's transaction lie among all the diverged records that Lockstep will append to the cluster
// in use. Lockstep appends in transactions of its own, and must not commit inside an extent. So the extents also determine how large
// Lockstep's transactions get.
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

// Linked returns the sets of partitions whose diverged records must be appended in one transaction. Each set holds the partitions that one
// transactional producer id and epoch has written to. Sets with a single partition are left out.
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

// maxTxnBytes returns the size of the largest transaction that Lockstep will need to append the diverged records. Lockstep must not commit
// in the middle of a producer's transaction. So producers' transactions whose records are interleaved must be appended in a single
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

// unitTracker tracks, while a Writer appends diverged records, which producers' transactions it has appended only in part so far. The
// Writer may commit only when there are none.
type unitTracker struct {
	units *AtomicUnits
	open  map[*extent]bool // open holds the transactions whose remaining records must be appended before the Writer may commit.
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

// SplitTxns finds the transactions that `lockstep diverged import` would import only in part, because the operator's filters exclude some
// of their records. The import skips these transactions. The zero value is ready for use.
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

// End finds the transactions that the filters split across partitions. It must be called after the last Add. Transactions can be matched
// across partitions only by producer id and epoch. If an id and epoch have at most one commit marker in each partition, End treats all
// their records as one transaction.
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

// Has reports whether the operator's filters select some records of r's transaction for the import, and exclude others.
func (s *SplitTxns) Has(r Record) bool {
	if !r.transactional() {
		return false
	}
	who, p := partOf(r)
	c := s.of[who][p]
	return c != nil && c.someChosen && c.someOmitted
}
