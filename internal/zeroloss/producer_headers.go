package zeroloss

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// A batch may already be in the destination's log while its response is still held. After a failover, the producer sends that batch again.
// So the journal keeps the headers of each producer's last batches, and the instance that then mirrors the partition can use them to
// recognise the retry (W3).

// Headers contains the headers of idempotent producers' batches for one partition. They are written to the zero-loss journal before the
// batches are copied, so that a producer's retry can be recognised after a failover.
type Headers struct {
	History string `json:"history"` // an id that changes when the partition's copy is truncated or started over
	producers.HeaderUpdate
}

// RecentProducers contains the headers of the last batches that each idempotent producer has written to one partition. The zero-loss
// journal's [State] keeps them, so that a retry of such a batch can be recognised after a failover.
type RecentProducers struct {
	Producers producers.Set   `json:"producers"`
	LastWrite map[int64]int64 `json:"heard"` // the journal position of each producer's latest headers, by producer id
}

// Valid reports whether w, which was decoded from a snapshot, can be used. A missing map would make a later update panic. A nil w is valid,
// and stands for a partition without saved headers.
func (w *RecentProducers) Valid() bool {
	if w == nil {
		return true
	}
	return w.Producers != nil && w.LastWrite != nil && w.Producers.Validate() == nil
}

const (
	// maxRecentProducers limits the number of producers whose batch headers a [State] keeps, so that its snapshots stay small. A producer
	// whose last batch is not copied yet doesn't count towards the limit, and is never removed.
	maxRecentProducers = 5000
	// pruneEvery is how many journal positions pass before the producers are counted again, and reduced to maxRecentProducers.
	pruneEvery = 1000
)

// SavedHeaders returns a copy of the batch headers that the journal has for a partition. history is the id of the log's history, which
// changes when the copy is truncated or started over. Headers that were saved under another id are not returned.
func (s *State) SavedHeaders(k partkey.Key, history string) producers.Set {
	all := producers.Set{}
	if p := s.Part(k); p.History == history && p.RecentProducers != nil {
		all.Add(p.RecentProducers.Producers)
	}
	return all
}

// applyHeaders stores the batch headers of m in p. It also accepts headers from an instance that no longer mirrors the partition, but these
// never replace stored ones. A batch of that instance may still become part of the copy, and its producer's retry must then be recognised.
func (s *State) applyHeaders(p *CopyState, m Progress) {
	h := m.Headers
	if h.History != p.History || h.Producers.Validate() != nil {
		return
	}
	if p.RecentProducers == nil {
		p.RecentProducers = &RecentProducers{producers.Set{}, map[int64]int64{}}
	}
	w := p.RecentProducers
	if m.Token == p.Token {
		w.Producers.Apply(&h.HeaderUpdate)
	} else {
		w.Producers.Add(h.Producers)
	}
	for id := range h.Producers {
		w.LastWrite[id] = s.At
	}
	if s.At-s.PrunedAt >= pruneEvery {
		s.pruneProducers()
	}
}

// pruneProducers reduces the number of remembered producers to maxRecentProducers. It removes those that have been idle longest. They have
// most likely received their acknowledgements, and so won't retry a batch.
func (s *State) pruneProducers() {
	type writer struct {
		of        *RecentProducers
		id, heard int64
	}
	var acknowledged []writer
	for _, parts := range s.Parts {
		for _, p := range parts {
			w := p.RecentProducers
			if w == nil {
				continue
			}
			maps.DeleteFunc(w.LastWrite, func(id, _ int64) bool { return w.Producers[id] == nil })
			for id, who := range w.Producers {
				if who.Batches[len(who.Batches)-1].Offset < p.MaxSafe {
					acknowledged = append(acknowledged, writer{w, id, w.LastWrite[id]})
				}
			}
		}
	}
	s.PrunedAt = s.At
	if len(acknowledged) <= maxRecentProducers {
		return
	}
	slices.SortFunc(acknowledged, func(a, b writer) int { return cmp.Compare(b.heard, a.heard) })
	for _, w := range acknowledged {
		if w.heard <= acknowledged[maxRecentProducers].heard {
			// Producers whose last headers came in the same journal record are removed together. So every instance removes the same ones,
			// whatever order the sort gives them.
			delete(w.of.Producers, w.id)
			delete(w.of.LastWrite, w.id)
		}
	}
}
