package virtual

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

func (h *Handlers) handleShareAcknowledge(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrShareAcknowledgeRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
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
	authorise(x, mirrors, mayRead, func(denied map[string]int16) {
		askShare(x, &rest, func(r *kmsg.ShareAcknowledgeResponse) {
			for _, t := range q.Topics {
				name := names[t.TopicID]
				if name == "" || r.ErrorCode != 0 { // an error of the group or session takes precedence
					continue
				}
				h.countRefused(name, protocol.KeyShareAcknowledge)
				rt := kmsg.NewShareAcknowledgeResponseTopic()
				rt.TopicID = t.TopicID
				for _, p := range t.Partitions {
					a := kmsg.NewShareAcknowledgeResponseTopicPartition()
					a.Partition = p.Partition
					a.ErrorCode, a.ErrorMessage = refuseShare(name, denied)
					rt.Partitions = append(rt.Partitions, a)
				}
				r.Topics = append(r.Topics, rt)
			}
			replyKmsg(x, r)
		})
	})
}
