package config

// SameOffsets prepares a mirror's topics for a detach that keeps their offsets.
type SameOffsets struct {
	Enabled bool     `yaml:"enabled" doc:"Advance each new partition to the source's offsets before it is mirrored, with empty records that are deleted at once. lockstep check says what that costs."`
	Room    int      `yaml:"room" doc:"How many holes, such as transaction markers, a partition may get until the failover. Only topics that are compacted, have holes already or match room_for get this room."`
	RoomFor []string `yaml:"room_for" doc:"RE2 expressions for topics that get room in any case, such as those that will have transactions later."`
}
