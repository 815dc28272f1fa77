package virtual

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

func (h *Handlers) handleShareFetch(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrShareFetchRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	if !x.State().shareSession(q.MemberID, q.ShareSessionEpoch, h.view.TopicsVersion()) {
		// The broker's session may have a topic in it that has become a mirror
		// topic: the client begins another one, and names its topics again.
		r := q.ResponseKind().(*kmsg.ShareFetchResponse)
		r.ErrorCode = kerr.ShareSessionNotFound.Code
		replyKmsg(x, r)
		return
	}
	var ids [][16]byte
	for _, t := range q.Topics {
		ids = append(ids, t.TopicID)
	}
	names, mirrors := h.shareTopics(ids)
	if len(mirrors) == 0 {
		x.Forward()
		return
	}
	rest := *q
	rest.Topics = nil
	for _, t := range q.Topics {
		if names[t.TopicID] == "" {
			rest.Topics = append(rest.Topics, t)
		}
	}
	rest.MaxWaitMillis = 0 // the refusal is due at once
	authorise(x, mirrors, mayRead, func(denied map[string]int16) {
		askShare(x, &rest, func(r *kmsg.ShareFetchResponse) {
			for _, t := range q.Topics {
				name := names[t.TopicID]
				if name == "" || r.ErrorCode != 0 { // an error of the group or session takes precedence
					continue
				}
				h.countRefused(name, protocol.KeyShareFetch)
				rt := kmsg.NewShareFetchResponseTopic()
				rt.TopicID = t.TopicID
				for _, p := range t.Partitions {
					a := kmsg.NewShareFetchResponseTopicPartition()
					a.Partition = p.Partition
					a.ErrorCode, a.ErrorMessage = refuseShare(name, denied)
					if len(p.AcknowledgementBatches) > 0 {
						a.AcknowledgeErrorCode, a.AcknowledgeErrorMessage = a.ErrorCode, a.ErrorMessage
					}
					a.Records = []byte{} // Java takes no null here
					rt.Partitions = append(rt.Partitions, a)
				}
				r.Topics = append(r.Topics, rt)
			}
			replyKmsg(x, r)
		})
	})
}
