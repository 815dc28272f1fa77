package moved

import "github.com/lockstep-kafka/lockstep/protocol"

// IDs translates between the two ids of a mirrored topic: the id that clients see, and the id that this cluster's brokers use. Both methods
// return the id of any other topic unchanged.
type IDs interface {
	// Own returns the brokers' id of a mirrored topic, given an id by which clients know the topic.
	Own(id [16]byte) [16]byte
	// Shown returns the id that clients see for a mirrored topic, given the brokers' id.
	Shown(own [16]byte) [16]byte
}

// TopicIDs replaces the topic ids in a request with the ids that this cluster's brokers use, in place. The ids can differ, because a client
// that has moved still knows a mirrored topic by the source's id.
//
// TopicIDs returns an Edit that translates the ids in the response back. Each topic gets the id that the request used for it, or else the
// id that the proxy normally shows to clients. TopicIDs leaves a malformed request unchanged, and the broker then refuses the request.
func TopicIDs(ids IDs, key, version int16, body ...[]byte) Edit {
	if !protocol.HasTopicIDs(key, version) {
		return nil
	}
	found, err := protocol.RequestTopicIDs(key, version, body...)
	if err != nil {
		return nil
	}
	var clientIDs map[[16]byte][16]byte
	if key == protocol.KeyConsumerGroupHeartbeat {
		// A response normally gets the same topic ids as its request had. This API is an exception, so clientIDs stays nil. The response
		// has the member's next assignment, which must use the same ids as Metadata responses.
		for _, id := range found {
			*id = ids.Own(*id)
		}
	} else {
		var changed bool
		clientIDs, changed = translate(ids, found)
		if !changed && (key == protocol.KeyProduce || key == protocol.KeyFetch) {
			return nil
		}
	}
	return func(body []byte) ([]byte, error) {
		found, err := protocol.AnswerTopicIDs(key, version, body)
		for _, id := range found {
			if as, ok := clientIDs[*id]; ok {
				*id = as
			} else {
				*id = ids.Shown(*id)
			}
		}
		return body, err
	}
}

// translate replaces the topic ids in found with the brokers' ids. It returns a map from the brokers' ids back to the client's ids.
//
// A request may contain two different ids of the same topic. If both were replaced, their parts of the response would be indistinguishable.
// So translate leaves one id unchanged, and the broker responds to that id with UNKNOWN_TOPIC_ID.
func translate(ids IDs, found []*[16]byte) (clientIDs map[[16]byte][16]byte, changed bool) {
	clientIDs = make(map[[16]byte][16]byte)
	for _, id := range found {
		clientIDs[*id] = *id
	}
	for _, id := range found {
		own := ids.Own(*id)
		if as, taken := clientIDs[own]; own != *id && (!taken || as == *id) {
			clientIDs[own] = *id
			*id = own
			changed = true
		}
	}
	return clientIDs, changed
}
