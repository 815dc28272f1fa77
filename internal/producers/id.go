package producers

import (
	"encoding/binary"
	"hash/crc32"
)

// Every cluster counts producer ids from 0, and a broker takes any id that is
// not negative. Lockstep uses the high bits to keep producers apart (M24):
//
//	bits  0-35  the number that a broker gave, see Spread
//	bits 36-52  the Home of the cluster, if the id was given through Lockstep
//	bits 53-61  the visit: which stop of the partition the producer moved in at
//	bit  62     set on a batch that Lockstep writes again (H8)
//
// A client only ever gets bits 0-52, which a JavaScript number can hold.
const (
	numberBits = 36
	clientBits = 53
	maxHome    = 1<<(clientBits-numberBits) - 1
	maxVisit   = 1<<9 - 1
	againBit   = 1 << 62
)

// Home is the number that stands for a cluster in producer ids. It is never 0.
type Home int64

// HomeOf derives a cluster's number from its id.
func HomeOf(cluster string) Home {
	return Home(crc32.ChecksumIEEE([]byte(cluster))%maxHome + 1)
}

// Spread makes a cluster's numbers count from a place that follows from the id of its ledger's topic. A cluster that has lost
// its disks keeps its id and counts from 0 again, while producers still use the numbers of before. But its ledger is new.
func Spread(id int64, ledger [16]byte) int64 {
	if id>>numberBits != 0 {
		return id
	}
	return (id + int64(binary.BigEndian.Uint64(ledger[8:]))) & (1<<numberBits - 1) // the last bits of a UUID are random
}

// Mark returns the id that a client gets for one that a broker gave. An id that
// has no room for the mark stays as it is.
func (h Home) Mark(id int64) int64 {
	if id>>numberBits != 0 {
		return id
	}
	return id | int64(h)<<numberBits
}

func (h Home) gave(id int64) bool { return id>>numberBits == int64(h) }

// ofClient returns the id that the client knows for an id in a log.
func ofClient(id int64) int64 { return id & (1<<clientBits - 1) }

// Sender returns the id by which a batch's producer knows itself. It is the same in the logs of both clusters.
func Sender(logged int64) int64 { return ofClient(logged) }

func visiting(id int64, generation int16) int64 {
	return ofClient(id) | (int64(uint16(generation))%maxVisit+1)<<clientBits
}

// Again returns the id under which a batch is written again after the broker
// took it for a duplicate of a batch that was cut. generation is the partition's
// newest. The result is the same for each retry, so the broker recognises those.
func Again(id int64, generation int16) int64 { return visiting(id, generation) | againBit }

// Returning returns the id under which a producer without transactions writes to a source without Lockstep after it
// was switched back. raise is that of the source's leader epochs, which grows with each return.
func Returning(id int64, raise int32) int64 { return visiting(id, int16(raise%maxVisit)) }

// Disowned returns an id that no coordinator knows, and that [Recall] takes for id.
func Disowned(id int64) int64 { return id | againBit }

// Owned undoes Disowned.
func Owned(id int64) int64 { return ofClient(id) }
