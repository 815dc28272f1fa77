package protocol

import (
	"encoding/binary"
	"fmt"
)

// EpochFunc is a callback that translates a broker's leader epoch in a response to the epoch that the client gets. It receives the topic's
// name, its id, or both, depending on the response. It is not called for the unknown epoch −1.
type EpochFunc func(topic string, id [16]byte, partition, epoch int32) int32

// AdjustLeaderEpochs changes the leader epochs in a response body in place, which is possible because they have a fixed width. It handles
// Metadata v7+, DescribeTopicPartitions, and the CurrentLeader of Produce v10+, ShareFetch and ShareAcknowledge. It ignores other keys and
// versions. For Fetch responses of mirrored topics, use FetchResponse instead. After an error the body may be half changed, so the caller
// must close the connection.
func AdjustLeaderEpochs(key, version int16, body []byte, f EpochFunc) error {
	a, ok := LookupAPI(key)
	if !ok || !a.Has(TouchEpochs) {
		return nil
	}
	e := epochPatcher{wireReader: wireReader{b: body, flex: a.Flexible(version)}, f: f}
	switch key {
	case KeyProduce:
		if version < 10 {
			return nil
		}
		e.produce(version)
	case KeyMetadata:
		if version < 7 {
			return nil
		}
		e.metadata(version)
	case KeyDescribeTopicPartitions:
		e.describeTopicPartitions()
	case KeyShareFetch, KeyShareAcknowledge:
		e.share(key, version)
	default:
		return nil
	}
	if e.err != nil {
		return fmt.Errorf("leader epochs in %s v%d: %w", a.Name, version, e.err)
	}
	return nil
}

// epochPatcher is a parser that walks a response body and overwrites each of the broker's leader epochs, in place, with the epoch that the
// client must get.
type epochPatcher struct {
	wireReader
	f     EpochFunc
	topic string
	id    [16]byte
}

// patchEpoch reads a leader epoch, and overwrites it with the epoch that the client gets.
func (e *epochPatcher) patchEpoch(partition int32) {
	at := e.off
	old := e.i32()
	if e.err != nil || old < 0 {
		return
	}
	if now := e.f(e.topic, e.id, partition, old); now != old {
		binary.BigEndian.PutUint32(e.b[at:], uint32(now))
	}
}

func (e *epochPatcher) skipInts() {
	n, _ := e.arrayLen(4)
	e.next(4 * n)
}

// produce patches a Produce response, where CurrentLeader is tag 0 of a partition (KIP-951).
func (e *epochPatcher) produce(version int16) {
	topics, _ := e.arrayLen(produceTopicMin(version))
	for range topics {
		if version >= produceTopicIDs {
			e.id = e.uuid()
		} else {
			e.topic = keepString(e.topic, e.str())
		}
		partitions, _ := e.arrayLen(4 + 2 + 8 + 8 + 8 + 3)
		for range partitions {
			p := e.i32()
			e.next(2 + 8 + 8 + 8) // error, base offset, append time, log start
			records, _ := e.arrayLen(6)
			for range records {
				e.i32()
				e.nullableString()
				e.tags()
			}
			e.nullableString() // message
			for range e.tagCount() {
				tag, data, _ := e.tag()
				if tag != 0 || e.err != nil {
					continue
				}
				in := epochPatcher{wireReader: wireReader{b: data, flex: true}, f: e.f, topic: e.topic, id: e.id}
				in.i32() // leader
				in.patchEpoch(p)
				if in.err != nil {
					e.fail(in.err)
				}
			}
		}
		e.tags()
		if e.err != nil {
			return
		}
	}
}

const topicAuthorizationFailed = 29

// share patches a ShareFetch or ShareAcknowledge response, where CurrentLeader is a plain struct.
func (e *epochPatcher) share(key, version int16) {
	e.next(4 + 2) // throttle, error
	e.nullableString()
	// ShareFetch has the acquisition lock timeout from version 1 on, and ShareAcknowledge from version 2 on.
	if version >= 2 || (key == KeyShareFetch && version >= 1) {
		e.i32()
	}
	topics, _ := e.arrayLen(16 + 2)
	for range topics {
		e.id = e.uuid()
		partitions, _ := e.arrayLen(4 + 2 + 1 + 8 + 1 + 1)
		for range partitions {
			p := e.i32()
			code := e.i16()
			e.nullableString()
			if key == KeyShareFetch {
				e.i16() // acknowledge error
				e.nullableString()
			}
			e.i32() // leader
			// With TOPIC_AUTHORIZATION_FAILED, the broker sends the leader epoch 0, which must stay unchanged. A translated epoch would
			// reveal to an unauthorised client that the topic is mirrored.
			if code == topicAuthorizationFailed {
				e.i32()
			} else {
				e.patchEpoch(p)
			}
			e.tags()
			if key == KeyShareFetch {
				e.nullableBytes() // records
				acquired, _ := e.arrayLen(8 + 8 + 2 + 1)
				for range acquired {
					e.next(8 + 8 + 2)
					e.tags()
				}
			}
			e.tags()
			if e.err != nil {
				return
			}
		}
		e.tags()
	}
}
