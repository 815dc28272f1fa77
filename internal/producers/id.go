package producers

import (
	"encoding/binary"
	"hash/crc32"
)

// Every cluster counts producer ids from 0, and a broker accepts any id that is not negative. Lockstep uses the high bits to keep producers
// apart (M24):
//
//   - Bits 0-35 hold the number that a broker issued, as shifted by ShiftID.
//   - Bits 36-52 hold the cluster's ClusterTag, if the id was issued through Lockstep.
//   - Bits 53-61 say at which failover of the partition the producer moved to this cluster.
//   - Bit 62 is set on a batch that Lockstep writes again (H8).
//
// A client only ever gets bits 0-52, which a JavaScript number can hold.
const (
	numberBits    = 36
	clientBits    = 53
	maxClusterTag = 1<<(clientBits-numberBits) - 1
	maxMoveNumber = 1<<9 - 1
	rewriteBit    = 1 << 62
)

// ClusterTag is a number that is derived from a cluster's id, and put into the high bits of the producer ids that the cluster issues. It
// keeps the producer ids of two clusters from colliding. It is never 0.
type ClusterTag int64

// TagOf derives a cluster's tag from the cluster's id.
func TagOf(cluster string) ClusterTag {
	return ClusterTag(crc32.ChecksumIEEE([]byte(cluster))%maxClusterTag + 1)
}

// ShiftID adds to a broker's producer id a number that is derived from the topic id of the cluster's ledger. A cluster that has lost its
// disks keeps its cluster id and counts producer ids from 0 again, while running producers still use the old ids. But such a cluster has a
// new ledger topic, so its shifted ids differ from the old ids.
func ShiftID(id int64, ledger [16]byte) int64 {
	if id>>numberBits != 0 {
		return id
	}
	return (id + int64(binary.BigEndian.Uint64(ledger[8:]))) & (1<<numberBits - 1) // the last bits of a UUID are random
}

// TagID adds the tag to a producer id that a broker has issued, and returns the id that the client gets. An id that is too large to take
// the tag is returned unchanged.
func (h ClusterTag) TagID(id int64) int64 {
	if id>>numberBits != 0 {
		return id
	}
	return id | int64(h)<<numberBits
}

func (h ClusterTag) issued(id int64) bool { return id>>numberBits == int64(h) }

// clientID converts a producer id in a broker's log to the id that the client uses.
func clientID(id int64) int64 { return id & (1<<clientBits - 1) }

// ClientProducerID converts the producer id of a batch in a broker's log to the id that the producer itself uses. The result is the same
// for the logs of both clusters.
func ClientProducerID(logged int64) int64 { return clientID(logged) }

func movedID(id int64, generation int16) int64 {
	return clientID(id) | (int64(uint16(generation))%maxMoveNumber+1)<<clientBits
}

// RewriteID returns the producer id under which a batch is written again, after the broker has mistaken it for a duplicate of a hidden
// batch. generation is the number of the partition's newest span (range of the log). The result is the same for each retry, so the broker
// still recognises retries.
func RewriteID(id int64, generation int16) int64 { return movedID(id, generation) | rewriteBit }

// SwitchedBackID returns the producer id under which a non-transactional producer writes after it was switched back to a source that has no
// Lockstep. raise is the number that the proxy adds to that source's leader epochs. That number grows with each switch back.
func SwitchedBackID(id int64, raise int32) int64 { return movedID(id, int16(raise%maxMoveNumber)) }

// DisguiseID turns id into a producer id that no coordinator knows. [ReconstructTxn] still treats the result as id.
func DisguiseID(id int64) int64 { return id | rewriteBit }

// UndisguiseID reverses DisguiseID.
func UndisguiseID(id int64) int64 { return clientID(id) }
