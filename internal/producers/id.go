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

// ClusterTag is a number that is derived from a cluster's id, and is never 0. When one of the cluster's brokers issues an id to a
// non-transactional producer, the proxy puts the tag into the id's high bits. So such producers' ids from two clusters don't collide.
type ClusterTag int64

// TagOf derives from a cluster's id the number that the proxy puts into that cluster's producer ids, to tell them from another cluster's
// ids.
func TagOf(cluster string) ClusterTag {
	return ClusterTag(crc32.ChecksumIEEE([]byte(cluster))%maxClusterTag + 1)
}

// ShiftID keeps producer ids unique when a cluster has lost its disks. Such a cluster keeps its cluster id and counts producer ids from 0
// again, while running producers still use the old ids. But its ledger topic is created anew, with a new topic id. So ShiftID derives a
// number from that topic id, and adds the number to the producer id that a broker has issued.
func ShiftID(id int64, ledger [16]byte) int64 {
	if id>>numberBits != 0 {
		return id
	}
	return (id + int64(binary.BigEndian.Uint64(ledger[8:]))) & (1<<numberBits - 1) // the last bits of a UUID are random
}

// TagID returns the producer id that a client gets in place of the id that a broker has issued. It puts h, which identifies the cluster,
// into the high bits, so that the ids of two clusters don't collide. An id that already uses these bits is returned unchanged.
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

// RewriteID returns another producer id, under which the proxy writes a client's batch a second time. That is needed when a client retries
// a batch that Lockstep has hidden: the broker still has the hidden batch, and drops the retry as a duplicate.
//
// generation is a counter that rises each time Lockstep truncates the partition, and makes the id a new one. Further retries of the batch
// get the same id, so the broker still recognises them.
func RewriteID(id int64, generation int16) int64 { return movedID(id, generation) | rewriteBit }

// SwitchedBackID returns the producer id under which a non-transactional producer writes after it was switched back to a source that has no
// Lockstep. The producer needs a new id, because the source's brokers may still expect its sequence numbers from before it left.
//
// raise makes the id differ at each switch back. It is the number that the proxy adds to the source's leader epochs, which grows each time.
func SwitchedBackID(id int64, raise int32) int64 { return movedID(id, int16(raise%maxMoveNumber)) }

// DisguiseID turns id into a producer id that no coordinator knows. [ReconstructTxn] still treats the result as id.
func DisguiseID(id int64) int64 { return id | rewriteBit }

// UndisguiseID reverses DisguiseID.
func UndisguiseID(id int64) int64 { return clientID(id) }
