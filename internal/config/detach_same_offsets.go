package config

import "slices"

// SameOffsets is the configuration of a mirror's option same_offsets. The option prepares the copies of topics so that they can later be
// detached from Lockstep and still have the source's offsets.
type SameOffsets struct {
	Enabled bool     `yaml:"enabled" doc:"Fill each new partition up to the source's offsets."`
	Room    int      `yaml:"room" doc:"How many holes a partition may get until the failover, if it is compacted, has holes or matches room_for."`
	RoomFor []string `yaml:"room_for" doc:"Expressions for topics that get room in any case."`
}

// CopyIsUnused reports whether a mirror's copy is only waiting for the switch of a migration. That is the case if no listener serves the
// copy to clients before the switch, and nothing in the file indicates that the destination is a standby.
//
// The headlines in Lockstep's output assume a migration whenever same_offsets is set. CopyIsUnused is stricter, because its result allows
// Lockstep to empty a copy. It also checks for a cluster named "standby", because that name is the only trace that `init --standby` leaves
// in a file.
func (c *Config) CopyIsUnused(m *Mirror) bool {
	shown := slices.ContainsFunc(c.Listeners, func(l Listener) bool { return l.FrontMirror != m.MirrorName() })
	names := c.ClusterNames()
	standby := !m.SameOffsets.Enabled || len(m.ZeroLoss.ProtectedTopics()) > 0 || slices.Contains(names[:], "standby")
	return len(c.Listeners) > 0 && !shown && !standby
}
