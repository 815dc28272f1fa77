package protocol

import "fmt"

// idShape locates the topic ids in a request and its answer, from one version of an API on. A shape ends after the last
// id, and is nil if the message has no ids.
type idShape struct {
	from            int16
	request, answer []skimField
}

// The shapes are read-only. TestTopicIDs compares them with kmsg for every version.
var (
	anID     = skimField{kind: skimID}
	someInts = array(fixed(4))

	idPartitions    = array(anID, someInts, someTags)
	namedPartitions = array(anID, aBytes, someInts, someTags)
	fetchedTopics   = array(anID, array(fixed(4+4+8+4+8+4), someTags), someTags)
	fetchedAnswer   = sequence(fixed(4+2+4),
		array(anID, array(fixed(4+2+8+8+8), array(fixed(8+8), someTags), fixed(4), aBytes, someTags), someTags))
	committedTopics = array(anID, array(fixed(4+8+4), aBytes, someTags), someTags)
	committedAnswer = sequence(fixed(4), array(anID, array(fixed(4+2), someTags), someTags))
	heartbeatAnswer = sequence(fixed(4+2), aBytes, aBytes, fixed(4+4), skimField{kind: skimOptional, elem: sequence(idPartitions)})

	// idShapes lists the newest shape of each key first. ShareFetch and
	// ShareAcknowledge are missing because their handlers keep the ids in a session,
	// and CreateTopics because it never makes a mirror topic.
	idShapes = [len(table)][]idShape{
		KeyProduce: {{
			13, sequence(aBytes, fixed(2+4), array(anID, array(fixed(4), aBytes, someTags), someTags)),
			sequence(array(anID, array(producePartitionShape...), someTags)),
		}},
		KeyFetch: {
			{15, sequence(fixed(4+4+4+1+4+4), fetchedTopics, idPartitions), fetchedAnswer},
			{13, sequence(fixed(4+4+4+4+1+4+4), fetchedTopics, idPartitions), fetchedAnswer},
		},
		KeyMetadata: {{10, sequence(array(anID, aBytes, someTags)), sequence(
			fixed(4), array(fixed(4), aBytes, fixed(4), aBytes, someTags), aBytes, fixed(4), // throttle, brokers, cluster, controller
			array(fixed(2), aBytes, anID, fixed(1), array(fixed(2+4+4+4), someInts, someInts, someInts, someTags), fixed(4), someTags),
		)}},
		KeyOffsetCommit: {{10, sequence(aBytes, fixed(4), aBytes, aBytes, committedTopics), committedAnswer}},
		KeyOffsetFetch: {{
			10, sequence(array(aBytes, aBytes, fixed(4), idPartitions, someTags)),
			sequence(fixed(4), array(aBytes, array(anID, array(fixed(4+8+4), aBytes, fixed(2), someTags), someTags), fixed(2), someTags)),
		}},
		KeyDeleteTopics: {
			{6, sequence(array(aBytes, anID, someTags)), sequence(fixed(4), array(aBytes, anID, fixed(2), aBytes, someTags))},
		},
		KeyTxnOffsetCommit: {{6, sequence(aBytes, aBytes, fixed(8+2+4), aBytes, aBytes, committedTopics), committedAnswer}},
		KeyConsumerGroupHeartbeat: {
			{1, sequence(aBytes, aBytes, fixed(4), aBytes, aBytes, fixed(4), array(aBytes), aBytes, aBytes, idPartitions), heartbeatAnswer},
			{0, sequence(aBytes, aBytes, fixed(4), aBytes, aBytes, fixed(4), array(aBytes), aBytes, idPartitions), heartbeatAnswer},
		},
		KeyConsumerGroupDescribe: {{1, nil, describedConsumers(1)}, {0, nil, describedConsumers(0)}},
		KeyDescribeTopicPartitions: {{0, nil, sequence(fixed(4), array(
			fixed(2), aBytes, anID, fixed(1),
			array(fixed(2+4+4+4), someInts, someInts, someInts, someInts, someInts, someTags), fixed(4), someTags,
		))}},
		KeyShareGroupHeartbeat: {{0, nil, heartbeatAnswer}},
		KeyShareGroupDescribe: {
			{0, nil, describedGroups(aBytes, aBytes, fixed(4), aBytes, aBytes, array(aBytes), namedPartitions, someTags, someTags)},
		},
		KeyDescribeShareOffsets: {{1, nil, describedShareOffsets(8)}, {0, nil, describedShareOffsets(0)}},
		KeyAlterShareOffsets: {
			{0, nil, sequence(fixed(4+2), aBytes, array(aBytes, anID, array(fixed(4+2), aBytes, someTags), someTags))},
		},
		KeyDeleteShareOffsets: {{0, nil, sequence(fixed(4+2), aBytes, array(aBytes, anID, fixed(2), aBytes, someTags))}},
	}
)

func describedGroups(member ...skimField) []skimField {
	return sequence(fixed(4), array(fixed(2), aBytes, aBytes, aBytes, fixed(4+4), aBytes, array(member...), fixed(4), someTags))
}

func describedConsumers(typeBytes uint64) []skimField {
	return describedGroups(aBytes, aBytes, aBytes, fixed(4), aBytes, aBytes, array(aBytes), aBytes,
		namedPartitions, someTags, namedPartitions, someTags, fixed(typeBytes), someTags)
}

func describedShareOffsets(lagBytes uint64) []skimField {
	return sequence(fixed(4),
		array(aBytes, array(aBytes, anID, array(fixed(4+8+4+lagBytes+2), aBytes, someTags), someTags), fixed(2), aBytes, someTags))
}

func idShapeOf(key, version int16) idShape {
	if key >= 0 && int(key) < len(idShapes) {
		for _, s := range idShapes[key] {
			if version >= s.from {
				return s
			}
		}
	}
	return idShape{}
}

// HasTopicIDs reports whether [RequestTopicIDs] or [AnswerTopicIDs] can find ids in
// a version of an API.
func HasTopicIDs(key, version int16) bool { return idShapeOf(key, version).answer != nil }

// RequestTopicIDs returns pointers to the topic ids in a request body, so that the
// caller can change them in place. The body may come in pieces that split no id.
func RequestTopicIDs(key, version int16, body ...[]byte) ([]*[16]byte, error) {
	return topicIDs(idShapeOf(key, version).request, body)
}

// AnswerTopicIDs is [RequestTopicIDs] for a response body.
func AnswerTopicIDs(key, version int16, body ...[]byte) ([]*[16]byte, error) {
	return topicIDs(idShapeOf(key, version).answer, body)
}

func topicIDs(shape []skimField, body [][]byte) ([]*[16]byte, error) {
	if shape == nil {
		return nil, nil
	}
	s := skimmer{stack: make([]skimLevel, 0, 5)}
	s.start(shape)
	for _, b := range body {
		if _, done, err := s.feed(b); err != nil {
			return nil, fmt.Errorf("topic ids: %w", err)
		} else if done {
			return s.ids, nil
		}
	}
	return nil, fmt.Errorf("topic ids: %w", ErrShort)
}
