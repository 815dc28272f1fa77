package protocol

import (
	"encoding/binary"
	"fmt"
)

// HasRequestEpochs reports whether a request has a current leader epoch for each partition (KIP-320).
func HasRequestEpochs(key, version int16) bool {
	switch key {
	case KeyFetch:
		return version >= 9
	case KeyListOffsets:
		return version >= 4
	case KeyOffsetForLeaderEpoch:
		return version >= 2
	}
	return false
}

// epochLayout holds the byte sizes and positions that locate the leader epochs in one version of a Fetch, ListOffsets or
// OffsetForLeaderEpoch request, so that the proxy can change them in place. Each partition's entry begins with the partition's number and
// its current leader epoch.
type epochLayout struct {
	head      int // bytes before the topics
	partition int // bytes of a partition without its tagged fields
	position  int // the byte position, within a partition's entry, of the epoch of the client's last record, or 0 if there is none
}

func epochLayoutOf(key, version int16) epochLayout {
	switch {
	case key == KeyListOffsets:
		return epochLayout{head: 5, partition: 16}
	case key == KeyOffsetForLeaderEpoch && version == 2:
		return epochLayout{partition: 12, position: 8}
	case key == KeyOffsetForLeaderEpoch:
		return epochLayout{head: 4, partition: 12, position: 8}
	case version < fetchFlexible:
		return epochLayout{head: 25, partition: 28}
	case version < 15:
		return epochLayout{head: 25, partition: 32, position: 16}
	}
	return epochLayout{head: 21, partition: 32, position: 16}
}

// AdjustRequestEpochs changes the leader epochs in a request body in place. For each partition, f gets the current leader epoch and the
// epoch of the client's position. Either epoch is −1 if the request doesn't have it. After an error the body may be half changed.
func AdjustRequestEpochs(key, version int16, body []byte, f func(current, position int32) (int32, int32)) error {
	if !HasRequestEpochs(key, version) {
		return nil
	}
	a, _ := LookupAPI(key)
	l := epochLayoutOf(key, version)
	r := wireReader{b: body, flex: a.Flexible(version)}
	r.next(l.head)
	topics, _ := r.arrayLen(3)
	for range topics {
		if key == KeyFetch && version >= fetchTopicIDs {
			r.uuid()
		} else {
			r.str()
		}
		partitions, _ := r.arrayLen(l.partition)
		for range partitions {
			p := r.next(l.partition)
			if r.err == nil {
				l.adjust(p, f)
			}
			r.tags()
		}
		r.tags()
	}
	if r.err != nil {
		return fmt.Errorf("leader epochs in a request of %s v%d: %w", a.Name, version, r.err)
	}
	return nil
}

func (l epochLayout) adjust(p []byte, f func(current, position int32) (int32, int32)) {
	position := int32(-1)
	if l.position > 0 {
		position = int32(binary.BigEndian.Uint32(p[l.position:]))
	}
	current, position := f(int32(binary.BigEndian.Uint32(p[4:])), position)
	binary.BigEndian.PutUint32(p[4:], uint32(current))
	if l.position > 0 {
		binary.BigEndian.PutUint32(p[l.position:], uint32(position))
	}
}
