package zeroloss

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// A batch may be in the log while its answer is held. Its producer sends it again after a failover, so the journal keeps the
// headers of each producer's last batches for whoever owns the partition then (W3).

// Headers are sent before their batches.
type Headers struct {
	History string `json:"history"` // as in a [Claim]
	producers.Headers
}

// Writers has those headers for one partition, in a [State].
type Writers struct {
	Producers producers.Set   `json:"producers"`
	Heard     map[int64]int64 `json:"heard"` // when each has last written
}

// Sound reports whether writers that were decoded from a snapshot can be used. A missing map would make a later update panic. w is nil for
// a partition without saved headers, which is fine.
func (w *Writers) Sound() bool {
	if w == nil {
		return true
	}
	return w.Producers != nil && w.Heard != nil && w.Producers.Check() == nil
}

const (
	// mostWriters bounds a snapshot. Those whose last batch may still be held come on top.
	mostWriters = 5000
	// thinEvery is the number of positions between two counts.
	thinEvery = 1000
)

// Written returns a copy of what the owners of one history have saved ahead.
func (s *State) Written(k partkey.Key, history string) producers.Set {
	all := producers.Set{}
	if p := s.Part(k); p.History == history && p.Writers != nil {
		all.Add(p.Writers.Producers)
	}
	return all
}

// headers also takes those of a former owner, whose batch may land before its successor reads the log. They replace nothing.
func (s *State) headers(p *Part, m Mark) {
	h := m.Headers
	if h.History != p.History || h.Producers.Check() != nil {
		return
	}
	if p.Writers == nil {
		p.Writers = &Writers{producers.Set{}, map[int64]int64{}}
	}
	w := p.Writers
	if m.Token == p.Token {
		w.Producers.Apply(&h.Headers)
	} else {
		w.Producers.Add(h.Producers)
	}
	for id := range h.Producers {
		w.Heard[id] = s.At
	}
	if s.At-s.Thinned >= thinEvery {
		s.thin()
	}
}

// thin forgets the writers that are too many, and begins with those that have most surely got their answers.
func (s *State) thin() {
	type writer struct {
		of        *Writers
		id, heard int64
	}
	var answered []writer
	for _, parts := range s.Parts {
		for _, p := range parts {
			w := p.Writers
			if w == nil {
				continue
			}
			maps.DeleteFunc(w.Heard, func(id, _ int64) bool { return w.Producers[id] == nil })
			for id, who := range w.Producers {
				if who.Batches[len(who.Batches)-1].Offset < p.MostSafe {
					answered = append(answered, writer{w, id, w.Heard[id]})
				}
			}
		}
	}
	s.Thinned = s.At
	if len(answered) <= mostWriters {
		return
	}
	slices.SortFunc(answered, func(a, b writer) int { return cmp.Compare(b.heard, a.heard) })
	for _, w := range answered {
		if w.heard <= answered[mostWriters].heard { // all of one position, so that every reader forgets the same
			delete(w.of.Producers, w.id)
			delete(w.of.Heard, w.id)
		}
	}
}
