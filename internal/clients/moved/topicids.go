package moved

import "github.com/lockstep-kafka/lockstep/protocol"

// IDs translates topic ids. Both methods return any other id as it is.
type IDs interface {
	// Own returns the brokers' id for one under which clients know a mirror topic.
	Own(id [16]byte) [16]byte
	// Shown returns the id that clients see for the brokers' id of a mirror topic.
	Shown(own [16]byte) [16]byte
}

// TopicIDs puts the brokers' ids into a request, in place. The Edit gives each
// topic of the answer the id that it was asked with, or else the id that is shown.
// A request that can't be read is left for the broker to refuse.
func TopicIDs(ids IDs, key, version int16, body ...[]byte) Edit {
	if !protocol.HasTopicIDs(key, version) {
		return nil
	}
	found, err := protocol.RequestTopicIDs(key, version, body...)
	if err != nil {
		return nil
	}
	var asked map[[16]byte][16]byte
	if key == protocol.KeyConsumerGroupHeartbeat {
		// The ids say what the member has. Its next assignment must fit the metadata.
		for _, id := range found {
			*id = ids.Own(*id)
		}
	} else {
		var changed bool
		asked, changed = translate(ids, found)
		if !changed && (key == protocol.KeyProduce || key == protocol.KeyFetch) {
			return nil
		}
	}
	return func(body []byte) ([]byte, error) {
		found, err := protocol.AnswerTopicIDs(key, version, body)
		for _, id := range found {
			if as, ok := asked[*id]; ok {
				*id = as
			} else {
				*id = ids.Shown(*id)
			}
		}
		return body, err
	}
}

// translate returns the client's ids by those that the broker gets. If a request
// names one topic by two ids, the answer could not be told apart, so one of them
// stays and is answered UNKNOWN_TOPIC_ID.
func translate(ids IDs, found []*[16]byte) (asked map[[16]byte][16]byte, changed bool) {
	asked = make(map[[16]byte][16]byte)
	for _, id := range found {
		asked[*id] = *id
	}
	for _, id := range found {
		own := ids.Own(*id)
		if as, taken := asked[own]; own != *id && (!taken || as == *id) {
			asked[own] = *id
			*id = own
			changed = true
		}
	}
	return asked, changed
}
