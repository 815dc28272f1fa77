package virtual

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

func (h *Handlers) handleAlterShareOffsets(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrAlterShareGroupOffsetsRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	var mirrors []string
	rest := *q
	rest.Topics = nil
	for _, t := range q.Topics {
		if h.view.Topic(t.Topic) {
			mirrors = append(mirrors, t.Topic)
			h.countRefused(t.Topic, protocol.KeyAlterShareOffsets)
		} else {
			rest.Topics = append(rest.Topics, t)
		}
	}
	if len(mirrors) == 0 {
		x.Forward()
		return
	}
	authorise(x, mirrors, mayRead, func(denied map[string]int16) {
		// Without a topic the broker still says whether the group may be altered.
		ask(x, &rest, func(r *kmsg.AlterShareGroupOffsetsResponse) {
			for _, t := range q.Topics {
				if r.ErrorCode != 0 || !h.view.Topic(t.Topic) {
					continue
				}
				rt := kmsg.NewAlterShareGroupOffsetsResponseTopic()
				rt.Topic = t.Topic
				for _, p := range t.Partitions {
					a := kmsg.NewAlterShareGroupOffsetsResponseTopicPartition()
					a.Partition = p.Partition
					m := shareMessage(t.Topic)
					a.ErrorCode, a.ErrorMessage = shareRefusal, &m
					if code, ok := denied[t.Topic]; ok {
						a.ErrorCode, a.ErrorMessage = code, nil
					}
					rt.Partitions = append(rt.Partitions, a)
				}
				r.Topics = append(r.Topics, rt)
			}
			replyKmsg(x, r)
		})
	})
}
