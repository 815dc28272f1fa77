package config

import "slices"

// SameOffsets is the configuration of a mirror's option same_offsets. The option prepares the copies of topics so that they can later be
// detached from Lockstep and still have the source's offsets.
type SameOffsets struct {
	Enabled bool     `yaml:"enabled" doc:"Fill each new partition up to the source's offsets."`
	Room    int      `yaml:"room" doc:"How many holes a partition may get until the failover, if it is compacted, has holes or matches room_for."`
	RoomFor []string `yaml:"room_for" doc:"Expressions for topics that get room in any case."`
}

// CopyIsUnused reports whether a mirror's copy is only waiting for the switch of a migration. If so, Lockstep may empty the copy. All of
// these conditions must be met:
//   - All listeners are fronts of the mirror, so no client reads the copy before the switch.
//   - same_offsets is enabled, which is the usual sign of a migration.
//   - zero_loss protects no topic.
//   - No cluster is named "standby". `init --standby` gives a cluster that name, and nothing else in the file shows that the copy is for
//     disaster recovery.
func (c *Config) CopyIsUnused(m *Mirror) bool {
	served := slices.ContainsFunc(c.Listeners, func(l Listener) bool { return l.FrontMirror != m.MirrorName() })
	names := c.ClusterNames()
	standby := !m.SameOffsets.Enabled || len(m.ZeroLoss.ProtectedTopics()) > 0 || slices.Contains(names[:], "standby")
	return len(c.Listeners) > 0 && !served && !standby
}
