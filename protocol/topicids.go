package protocol

import "fmt"

// idShape describes the field layout of one API's request and response, from a given version on, so that the proxy can find and replace the
// topic ids in them. Each layout ends after the last id, and is nil if the message has no ids.
type idShape struct {
	from              int16
	request, response []skimField
}

// These message layouts are read-only. TestTopicIDs compares them with kmsg for every version.
var (
	idField   = skimField{kind: skimID}
	intsField = array(fixed(4))

	idPartitions     = array(idField, intsField, tagsField)
	namedPartitions  = array(idField, bytesField, intsField, tagsField)
	fetchedTopics    = array(idField, array(fixed(4+4+8+4+8+4), tagsField), tagsField)
	fetchResponseIDs = sequence(fixed(4+2+4),
		array(idField, array(fixed(4+2+8+8+8), array(fixed(8+8), tagsField), fixed(4), bytesField, tagsField), tagsField))
	committedTopics      = array(idField, array(fixed(4+8+4), bytesField, tagsField), tagsField)
	commitResponseIDs    = sequence(fixed(4), array(idField, array(fixed(4+2), tagsField), tagsField))
	heartbeatResponseIDs = sequence(fixed(4+2), bytesField, bytesField, fixed(4+4), skimField{
		kind: skimOptional,
		elem: sequence(idPartitions),
	})

	// idShapes says where the topic ids lie in each API's messages, so that the proxy can replace them. It is indexed by API key, and lists
	// the newest version first. ShareFetch and ShareAcknowledge are missing because their own handlers, which keep the ids in a session,
	// deal with them. CreateTopics is missing because only mirrored topics' ids are replaced, and it never creates a mirrored topic.
	idShapes = [len(table)][]idShape{
		KeyProduce: {{
			13, sequence(bytesField, fixed(2+4), array(idField, array(fixed(4), bytesField, tagsField), tagsField)),
			sequence(array(idField, array(producePartitionShape...), tagsField)),
		}},
		KeyFetch: {
			{15, sequence(fixed(4+4+4+1+4+4), fetchedTopics, idPartitions), fetchResponseIDs},
			{13, sequence(fixed(4+4+4+4+1+4+4), fetchedTopics, idPartitions), fetchResponseIDs},
		},
		KeyMetadata: {{10, sequence(array(idField, bytesField, tagsField)), sequence(
			fixed(4), array(fixed(4), bytesField, fixed(4), bytesField, tagsField), bytesField, fixed(4), // throttle, brokers, cluster, controller
			array(fixed(2), bytesField, idField, fixed(1),
				array(fixed(2+4+4+4), intsField, intsField, intsField, tagsField), fixed(4), tagsField),
		)}},
		KeyOffsetCommit: {{10, sequence(bytesField, fixed(4), bytesField, bytesField, committedTopics), commitResponseIDs}},
		KeyOffsetFetch: {{
			10, sequence(array(bytesField, bytesField, fixed(4), idPartitions, tagsField)),
			sequence(fixed(4), array(bytesField,
				array(idField, array(fixed(4+8+4), bytesField, fixed(2), tagsField), tagsField), fixed(2), tagsField)),
		}},
		KeyDeleteTopics: {
			{
				6, sequence(array(bytesField, idField, tagsField)),
				sequence(fixed(4), array(bytesField, idField, fixed(2), bytesField, tagsField)),
			},
		},
		KeyTxnOffsetCommit: {
			{6, sequence(bytesField, bytesField, fixed(8+2+4), bytesField, bytesField, committedTopics), commitResponseIDs},
		},
		KeyConsumerGroupHeartbeat: {
			{
				1, sequence(bytesField, bytesField, fixed(4), bytesField, bytesField, fixed(4),
					array(bytesField), bytesField, bytesField, idPartitions), heartbeatResponseIDs,
			},
			{
				0, sequence(bytesField, bytesField, fixed(4), bytesField, bytesField, fixed(4),
					array(bytesField), bytesField, idPartitions), heartbeatResponseIDs,
			},
		},
		KeyConsumerGroupDescribe: {{1, nil, describedConsumers(1)}, {0, nil, describedConsumers(0)}},
		KeyDescribeTopicPartitions: {{0, nil, sequence(fixed(4), array(
			fixed(2), bytesField, idField, fixed(1),
			array(fixed(2+4+4+4), intsField, intsField, intsField, intsField, intsField, tagsField), fixed(4), tagsField,
		))}},
		KeyShareGroupHeartbeat: {{0, nil, heartbeatResponseIDs}},
		KeyShareGroupDescribe: {
			{
				0, nil, describedGroups(bytesField, bytesField, fixed(4), bytesField,
					bytesField, array(bytesField), namedPartitions, tagsField, tagsField),
			},
		},
		KeyDescribeShareOffsets: {{1, nil, describedShareOffsets(8)}, {0, nil, describedShareOffsets(0)}},
		KeyAlterShareOffsets: {
			{0, nil, sequence(fixed(4+2), bytesField, array(bytesField, idField, array(fixed(4+2), bytesField, tagsField), tagsField))},
		},
		KeyDeleteShareOffsets: {{0, nil, sequence(fixed(4+2), bytesField, array(bytesField, idField, fixed(2), bytesField, tagsField))}},
	}
)

func describedGroups(member ...skimField) []skimField {
	return sequence(fixed(4),
		array(fixed(2), bytesField, bytesField, bytesField, fixed(4+4), bytesField, array(member...), fixed(4), tagsField))
}

func describedConsumers(typeBytes uint64) []skimField {
	return describedGroups(bytesField, bytesField, bytesField, fixed(4), bytesField, bytesField, array(bytesField), bytesField,
		namedPartitions, tagsField, namedPartitions, tagsField, fixed(typeBytes), tagsField)
}

func describedShareOffsets(lagBytes uint64) []skimField {
	return sequence(fixed(4),
		array(bytesField, array(bytesField, idField, array(fixed(4+8+4+lagBytes+2), bytesField, tagsField), tagsField),
			fixed(2), bytesField, tagsField))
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
func HasTopicIDs(key, version int16) bool { return idShapeOf(key, version).response != nil }

// RequestTopicIDs returns pointers to the topic ids in a request body, so that the
// caller can change them in place. The body may come in pieces that split no id.
func RequestTopicIDs(key, version int16, body ...[]byte) ([]*[16]byte, error) {
	return topicIDs(idShapeOf(key, version).request, body)
}

// AnswerTopicIDs is like [RequestTopicIDs], but for a response body.
func AnswerTopicIDs(key, version int16, body ...[]byte) ([]*[16]byte, error) {
	return topicIDs(idShapeOf(key, version).response, body)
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
