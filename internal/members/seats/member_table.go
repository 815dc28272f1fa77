package seats

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// AcceptedMember holds a group member's id, group generation, timeouts and other details that a switch needs to create the member's seat. A
// front learns them when the coordinator accepts a request from the member.
//
// The id and generation are those that the coordinator knows. A client that has taken over a seat may still send older values, which the
// proxy translates.
type AcceptedMember struct {
	Group string `json:"group"`
	Name
	// As is the member id that the client sent, if the proxy translated that id to a seat's id.
	As string `json:"as,omitempty"`
	// Terms and Leader are learnt from a JoinGroup. Some heartbeats of the consumer protocol also supply Terms.
	Terms
	Leader string `json:"leader,omitempty"`
}

// memberKey identifies a group member in a map, by its group and its member id.
type memberKey struct{ group, id string }

// merge combines s with another observation of the same member, which may be older.
func (s AcceptedMember) merge(o AcceptedMember) AcceptedMember {
	if o.Protocols != nil && (s.Protocols == nil || o.Generation >= s.Generation) {
		s.Terms = o.Terms
		s.Leader = o.Leader
	}
	if o.As == "" {
		// In o, the client already sent its seat's member id, so no translation was needed. A client never goes back to its id from before
		// the switch, so that old id is forgotten.
		s.As = ""
	}
	s.Generation = max(s.Generation, o.Generation)
	return s
}

func (s AcceptedMember) size() int {
	n := 64 + len(s.Group) + len(s.ID) + len(s.As) + len(s.Leader)
	for _, name := range s.Protocols {
		n += len(name)
	}
	return n
}

// KnownMembers holds the group members that the fronts of all instances have reported, merged into one entry for each member. A switch
// plans the seats from it.
type KnownMembers map[memberKey]AcceptedMember

// Add merges members into the set. They may be added in any order.
func (h KnownMembers) Add(all ...AcceptedMember) {
	for _, s := range all {
		k := memberKey{s.Group, s.ID}
		if was, known := h[k]; known {
			s = was.merge(s)
		}
		h[k] = s
	}
}

const (
	// maxTableBytes limits the size of a MemberTable. It is enough for about 20,000 members with names of usual length.
	maxTableBytes = 4 << 20
	// idleRetention is how long the table keeps a member that sends no more requests. The member may have reconnected to another instance,
	// which has not seen its JoinGroup. A table that is more than half full uses idleRetentionWhenFull instead, and so keeps only the
	// members that still send heartbeats.
	idleRetention, idleRetentionWhenFull = time.Hour, time.Minute
)

// MemberTable is a proxy's in-memory table of the group members whose requests one cluster has accepted. It supplies the details that a
// switch needs to create seats, and that DescribeGroups omits. The zero value is an empty table. It is safe for concurrent use.
type MemberTable = Roll

// Roll is another name for [MemberTable], a proxy's table of the group members that a cluster has accepted. A switch creates seats from
// this table. The name Roll exists only because the released API of package proxy uses it.
type Roll struct {
	mu         sync.Mutex
	members    map[memberKey]*memberEntry
	bytes      int   // the sum of the members' sizes, at most maxTableBytes
	version    int64 // rises whenever a member is added or changed
	swept      time.Time
	overflowed time.Time // when a member was last dropped because the table was full
}

// memberEntry is one group member in a [MemberTable]. It adds the time of the member's last request, by which idle members expire, and the
// table's version at the member's last change.
type memberEntry struct {
	AcceptedMember
	lastSeen time.Time
	version  int64
}

// Note adds a member whose request the coordinator has accepted, or updates the member's entry.
func (r *MemberTable) Note(s AcceptedMember, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sweep(now)
	k := memberKey{s.Group, s.ID}
	joined := s.Protocols != nil
	freed := 0
	if was := r.members[k]; was != nil {
		s = was.merge(s)
		freed = was.size()
		was.lastSeen = now
		if !joined && s.Generation == was.Generation && s.As == was.As {
			return
		}
	}
	if r.bytes+s.size()-freed > maxTableBytes {
		r.overflowed = now
		return
	}
	if r.members == nil {
		r.members = map[memberKey]*memberEntry{}
	}
	r.bytes += s.size() - freed
	r.version++
	r.members[k] = &memberEntry{s, now, r.version}
}

func (r *MemberTable) sweep(now time.Time) {
	if now.Sub(r.swept) < idleRetentionWhenFull {
		return
	}
	kept := idleRetention
	r.swept = now
	if r.bytes > maxTableBytes/2 {
		kept = idleRetentionWhenFull
	}
	for k, m := range r.members {
		if now.Sub(m.lastSeen) > kept {
			r.bytes -= m.size()
			delete(r.members, k)
		}
	}
}

// Has reports whether the table contains a member, which means that the cluster has accepted the member.
func (r *MemberTable) Has(group, id string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.members[memberKey{group, id}] != nil
}

// HeardSince reports whether the cluster has accepted a request of the member at or after since.
func (r *MemberTable) HeardSince(group, id string, since time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	m := r.members[memberKey{group, id}]
	return m != nil && !m.lastSeen.Before(since)
}

// MemberChanges lists the group members that were added to or changed in a [MemberTable] after a given version of the table. A front uses
// it to report only the changes since its last report.
type MemberChanges struct {
	Sightings []AcceptedMember // sorted by group and member id
	Version   int64
	Partial   bool // some running members are missing, because the table is full
}

// Since returns the members that were added or changed after the given version of the table. For version 0, it returns all members.
func (r *MemberTable) Since(version int64, now time.Time) MemberChanges {
	r.mu.Lock()
	n := MemberChanges{Version: r.version, Partial: now.Sub(r.overflowed) < idleRetentionWhenFull}
	for _, m := range r.members {
		if m.version > version {
			n.Sightings = append(n.Sightings, m.AcceptedMember)
		}
	}
	r.mu.Unlock()
	slices.SortFunc(n.Sightings, func(a, b AcceptedMember) int { return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.ID, b.ID)) })
	return n
}
