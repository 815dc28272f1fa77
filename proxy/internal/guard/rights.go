package guard

import (
	"math"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// topicRights is what the broker's Metadata response says about one topic for one client: the topic's name, its error code, and the
// operations that the client is authorised for.
type topicRights struct {
	name       string
	code       int16
	allowedOps int32 // a bit for each authorised operation (KIP-430), or opsUnknown
}

const opsUnknown = math.MinInt32

// denies reports whether the broker's response shows that the client is not authorised for op on the topic.
func (t topicRights) denies(op kmsg.ACLOperation) bool {
	switch {
	case t.code == kerr.TopicAuthorizationFailed.Code:
		// The client may not even describe the topic.
		return true
	case t.name == "" || t.allowedOps == opsUnknown:
		// The response lacks the topic's name or the authorised operations, so the client may well have the right.
		return false
	}
	return t.allowedOps&(1<<op) == 0
}

// describeTopics queries the client's rights on topics, and passes the result to the callback. It sends a Metadata request over the
// client's connection, with topic creation turned off. The topics must be given either all by name or all by id.
func describeTopics(x Exchange, topics []topicRef, then func(map[topicRef]topicRights)) {
	found := map[topicRef]topicRights{}
	lookup := &kmsg.MetadataRequest{IncludeTopicAuthorizedOperations: true}
	_, newest, _ := x.UpstreamVersion(protocol.KeyMetadata)
	lookup.Version = min(max(newest, autoCreateFlagVersion), lookupByIDVersion)
	for _, ref := range topics {
		t := kmsg.MetadataRequestTopic{TopicID: ref.id}
		if ref.name != "" {
			t.Topic = &ref.name
		}
		found[ref] = topicRights{ref.name, kerr.UnknownTopicOrPartition.Code, opsUnknown}
		lookup.Topics = append(lookup.Topics, t)
	}
	if len(topics) == 0 {
		then(found)
		return
	}
	virtual.SendRequest(x, lookup, func(r *kmsg.MetadataResponse) {
		for _, t := range r.Topics {
			d := topicRights{code: t.ErrorCode, allowedOps: t.AuthorizedOperations}
			if t.Topic != nil {
				d.name = *t.Topic
			}
			for _, ref := range []topicRef{{name: d.name}, {id: t.TopicID}} {
				if _, requested := found[ref]; requested {
					found[ref] = d
				}
			}
		}
		then(found)
	})
}
