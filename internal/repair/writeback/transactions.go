package writeback

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// Units knows which records must be written all or none (H20). The zero value is ready. Call Add for every record, in
// the order in which they will be written.
//
// Within a partition, the marker names a transaction. Across partitions only producer id and epoch do, and before
// KIP-890 many transactions share those. So all that has the same id and epoch is one unit, if it lies in several
// partitions.
type Units struct {
	of    map[sender]*writings
	bytes int64 // of all records so far
}

// writings holds the transactions of one producer epoch.
type writings struct {
	parts  map[part]*extent
	spread bool // over several partitions
	any    partkey.Key
}

// part is what one transaction has written to one partition.
type part struct {
	partkey.Key
	commit int64
}

// extent is where a part lies among the records.
type extent struct {
	from, to int64 // in bytes
	last     int64 // the offset of its last record
}

func partOf(r Record) (sender, part) {
	return sender{r.Producer.ID, r.Producer.Epoch}, part{partkey.Of(r.Topic, r.Partition), r.Producer.Commit}
}

// Add takes the next record.
func (u *Units) Add(r Record) {
	from := u.bytes
	u.bytes += int64(r.size())
	if !r.transactional() {
		return
	}
	who, p := partOf(r)
	w := u.of[who]
	if w == nil {
		w = &writings{parts: map[part]*extent{}, any: p.Key}
		if u.of == nil {
			u.of = map[sender]*writings{}
		}
		u.of[who] = w
	}
	w.spread = w.spread || p.Key != w.any
	if w.parts[p] == nil {
		w.parts[p] = &extent{from: from}
	}
	w.parts[p].to = u.bytes
	w.parts[p].last = r.Offset
}

// Linked returns the partitions of each unit that has several.
func (u *Units) Linked() (all [][]partkey.Key) {
	for _, w := range u.of {
		if w.spread {
			in := map[partkey.Key]bool{}
			for p := range w.parts {
				in[p.Key] = true
			}
			all = append(all, slices.Collect(maps.Keys(in)))
		}
	}
	return all
}

// longest returns the most bytes that one transaction must hold, because units overlap all the way.
func (u *Units) longest() (most int64) {
	var all []extent
	for _, w := range u.of {
		whole := extent{from: u.bytes}
		for _, e := range w.parts {
			whole.from = min(whole.from, e.from)
			whole.to = max(whole.to, e.to)
			all = append(all, *e)
		}
		if w.spread {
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

// passage follows the records as they are written, and knows whether a unit is written in part.
type passage struct {
	units *Units
	open  map[*extent]bool // the parts that are still to end, of the units that have begun
	begun map[*writings]bool
	ended map[*extent]bool
}

func newPassage(u *Units) passage {
	return passage{u, map[*extent]bool{}, map[*writings]bool{}, map[*extent]bool{}}
}

func (p *passage) pass(r Record) {
	if !r.transactional() {
		return
	}
	who, at := partOf(r)
	w := p.units.of[who]
	if w == nil || w.parts[at] == nil || p.ended[w.parts[at]] {
		return
	}
	if w.spread && !p.begun[w] {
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

// Splits finds the transactions of which a choice takes some records and leaves others. The zero value is ready.
type Splits struct{ of map[sender]map[part]*choice }

type choice struct{ taken, left bool }

// Add takes a record and says whether it is chosen.
func (s *Splits) Add(r Record, chosen bool) {
	if !r.transactional() {
		return
	}
	who, p := partOf(r)
	if s.of == nil {
		s.of = map[sender]map[part]*choice{}
	}
	if s.of[who] == nil {
		s.of[who] = map[part]*choice{}
	}
	if s.of[who][p] == nil {
		s.of[who][p] = &choice{}
	}
	c := s.of[who][p]
	c.taken = c.taken || chosen
	c.left = c.left || !chosen
}

// End is called after the last Add. A producer epoch with one marker in each partition counts as one transaction.
func (s *Splits) End() {
	for _, parts := range s.of {
		var whole choice
		in := map[partkey.Key]bool{}
		for p, c := range parts {
			in[p.Key] = true
			whole = choice{whole.taken || c.taken, whole.left || c.left}
		}
		if len(in) == len(parts) {
			for _, c := range parts {
				*c = whole
			}
		}
	}
}

// Has reports whether the record's transaction is chosen only in part.
func (s *Splits) Has(r Record) bool {
	if !r.transactional() {
		return false
	}
	who, p := partOf(r)
	c := s.of[who][p]
	return c != nil && c.taken && c.left
}
