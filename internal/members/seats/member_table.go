package seats

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// Sighting is a member's request that its coordinator has accepted. It has the name that the coordinator knows.
type Sighting struct {
	Group string `json:"group"`
	Name
	// As is the id that the client has used instead, if a proxy has translated it.
	As string `json:"as,omitempty"`
	// Only a JoinGroup tells these, and some heartbeats of the consumer protocol tell the first.
	Terms
	Leader string `json:"leader,omitempty"`
}

type memberKey struct{ group, id string }

// merge adds another sighting of the same member, which may be older.
func (s Sighting) merge(o Sighting) Sighting {
	if o.Protocols != nil && (s.Protocols == nil || o.Generation >= s.Generation) {
		s.Terms = o.Terms
		s.Leader = o.Leader
	}
	if o.As == "" { // a client that has learnt its seat's id keeps it
		s.As = ""
	}
	s.Generation = max(s.Generation, o.Generation)
	return s
}

func (s Sighting) size() int {
	n := 64 + len(s.Group) + len(s.ID) + len(s.As) + len(s.Leader)
	for _, name := range s.Protocols {
		n += len(name)
	}
	return n
}

// Heard joins the sightings of all fronts.
type Heard map[memberKey]Sighting

// Add takes sightings in any order.
func (h Heard) Add(all ...Sighting) {
	for _, s := range all {
		k := memberKey{s.Group, s.ID}
		if was, known := h[k]; known {
			s = was.merge(s)
		}
		h[k] = s
	}
}

const (
	// rollBytes has room for about 20,000 members with usual names.
	rollBytes = 4 << 20
	// A member that has gone on at another instance is kept for a while, because only this one has seen its JoinGroup. If the roll
	// is full, it keeps only those that still send heartbeats.
	keptSilent, keptWhenFull = time.Hour, time.Minute
)

// Roll has the members that a proxy has heard on one cluster. Its zero value is empty, and it is safe for concurrent use.
type Roll struct {
	mu      sync.Mutex
	members map[memberKey]*rolled
	bytes   int   // the sum of their sizes, at most rollBytes
	version int64 // rises with each change of a sighting
	swept   time.Time
	refused time.Time // when a sighting last found no room
}

type rolled struct {
	Sighting
	heard   time.Time
	version int64
}

// Note takes a sighting.
func (r *Roll) Note(s Sighting, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sweep(now)
	k := memberKey{s.Group, s.ID}
	joined := s.Protocols != nil
	freed := 0
	if was := r.members[k]; was != nil {
		s = was.merge(s)
		freed = was.size()
		was.heard = now
		if !joined && s.Generation == was.Generation && s.As == was.As {
			return
		}
	}
	if r.bytes+s.size()-freed > rollBytes {
		r.refused = now
		return
	}
	if r.members == nil {
		r.members = map[memberKey]*rolled{}
	}
	r.bytes += s.size() - freed
	r.version++
	r.members[k] = &rolled{s, now, r.version}
}

func (r *Roll) sweep(now time.Time) {
	if now.Sub(r.swept) < keptWhenFull {
		return
	}
	kept := keptSilent
	r.swept = now
	if r.bytes > rollBytes/2 {
		kept = keptWhenFull
	}
	for k, m := range r.members {
		if now.Sub(m.heard) > kept {
			r.bytes -= m.size()
			delete(r.members, k)
		}
	}
}

// Has reports whether the cluster has accepted a member.
func (r *Roll) Has(group, id string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.members[memberKey{group, id}] != nil
}

// HeardSince reports whether the cluster has accepted a member after some time.
func (r *Roll) HeardSince(group, id string, since time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	m := r.members[memberKey{group, id}]
	return m != nil && !m.heard.Before(since)
}

// News is what a roll has heard since some version.
type News struct {
	Sightings []Sighting // sorted
	Version   int64
	Partial   bool // running members are missing, because there are too many
}

// Since returns the sightings that have changed after a version. Those are all for version 0.
func (r *Roll) Since(version int64, now time.Time) News {
	r.mu.Lock()
	n := News{Version: r.version, Partial: now.Sub(r.refused) < keptWhenFull}
	for _, m := range r.members {
		if m.version > version {
			n.Sightings = append(n.Sightings, m.Sighting)
		}
	}
	r.mu.Unlock()
	slices.SortFunc(n.Sightings, func(a, b Sighting) int { return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.ID, b.ID)) })
	return n
}
