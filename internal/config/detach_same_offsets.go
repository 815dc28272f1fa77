package config

import "slices"

// SameOffsets prepares a mirror's topics for a detach that keeps their offsets.
type SameOffsets struct {
	Enabled bool     `yaml:"enabled" doc:"Fill each new partition up to the source's offsets."`
	Room    int      `yaml:"room" doc:"How many holes a partition may get until the failover, if it is compacted, has holes or matches room_for."`
	RoomFor []string `yaml:"room_for" doc:"Expressions for topics that get room in any case."`
}

// CopyIsUnused reports whether a mirror's copy only waits for the switch of a migration: no listener shows it before, and
// nothing in the file marks it as a standby. The headlines take same_offsets alone for a migration. This rule is stricter because it
// lets Lockstep empty a copy, and the cluster's name is the only trace that `init --standby` leaves in a file.
func (c *Config) CopyIsUnused(m *Mirror) bool {
	shown := slices.ContainsFunc(c.Listeners, func(l Listener) bool { return l.Cutover != m.Whole() })
	names := c.Names()
	standby := !m.SameOffsets.Enabled || len(m.ZeroLoss.Covered()) > 0 || slices.Contains(names[:], "standby")
	return len(c.Listeners) > 0 && !shown && !standby
}
