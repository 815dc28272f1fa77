package guard

import (
	"math"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// described is what the broker tells a client about a topic.
type described struct {
	name string
	code int16
	may  int32 // a bit for each operation (KIP-430), or untold
}

const untold = math.MinInt32

// denies reports whether the broker has said that the client lacks the right to an operation on the topic.
func (t described) denies(op kmsg.ACLOperation) bool {
	switch {
	case t.code == kerr.TopicAuthorizationFailed.Code:
		// The client may not even describe the topic.
		return true
	case t.name == "" || t.may == untold:
		// The broker has not named the topic, or has not told which operations are allowed. That proves no lack of the right.
		return false
	}
	return t.may&(1<<op) == 0
}

// describe asks over the client's connection, and creates nothing. Either all topics have a name, or none has.
func describe(x Exchange, topics []topicRef, then func(map[topicRef]described)) {
	found := map[topicRef]described{}
	look := &kmsg.MetadataRequest{IncludeTopicAuthorizedOperations: true}
	_, newest, _ := x.UpstreamVersion(protocol.KeyMetadata)
	look.Version = min(max(newest, createsOnRequest), findsIDs)
	for _, ref := range topics {
		t := kmsg.MetadataRequestTopic{TopicID: ref.id}
		if ref.name != "" {
			t.Topic = &ref.name
		}
		found[ref] = described{ref.name, kerr.UnknownTopicOrPartition.Code, untold}
		look.Topics = append(look.Topics, t)
	}
	if len(topics) == 0 {
		then(found)
		return
	}
	virtual.SendRequest(x, look, func(r *kmsg.MetadataResponse) {
		for _, t := range r.Topics {
			d := described{code: t.ErrorCode, may: t.AuthorizedOperations}
			if t.Topic != nil {
				d.name = *t.Topic
			}
			for _, ref := range []topicRef{{name: d.name}, {id: t.TopicID}} {
				if _, asked := found[ref]; asked {
					found[ref] = d
				}
			}
		}
		then(found)
	})
}
