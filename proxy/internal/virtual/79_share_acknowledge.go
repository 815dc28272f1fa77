package virtual

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

func (h *Handlers) handleShareAcknowledge(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrShareAcknowledgeRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	c := h.newShareCall(x, q, q.GroupID, q.MemberID, q.ShareSessionEpoch)
	mirrors := slices.ContainsFunc(q.Topics, func(t kmsg.ShareAcknowledgeRequestTopic) bool {
		_, ok := h.mirrorTopic("", t.TopicID)
		return ok
	})
	if !mirrors && (c.s == nil || c.s.extraRequests == 0) {
		x.Forward()
		return
	}
	if !c.valid() {
		c.restart()
		return
	}
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			c.acknowledge(c.part(t.TopicID, p.Partition), p.AcknowledgementBatches)
		}
	}
	up := *q
	places := map[[16]byte]int{}
	up.ShareSessionEpoch = c.s.brokerEpoch(c.epoch)
	up.Topics = nil
	for p, a := range c.acks {
		addAcks(&up, places, p, a.physical)
	}
	sendShareRequest(c, &up, c.replyAcknowledge)
}

func addAcks(q *kmsg.ShareAcknowledgeRequest, places map[[16]byte]int, p *sharePart, acks []acknowledgement) {
	if len(acks) > 0 {
		t := topicEntry(&q.Topics, places, p.id, kmsg.ShareAcknowledgeRequestTopic{TopicID: p.id})
		t.Partitions = append(t.Partitions, kmsg.ShareAcknowledgeRequestTopicPartition{
			Partition:              p.partition,
			AcknowledgementBatches: acks,
		})
	}
}

// replyAcknowledge sends the broker's ShareAcknowledge response to the client, with the client's topic ids and the proxy's own errors.
func (c *shareCall) replyAcknowledge(r *kmsg.ShareAcknowledgeResponse) {
	results := map[shareKey]kmsg.ShareAcknowledgeResponseTopicPartition{}
	for _, t := range r.Topics {
		for _, a := range t.Partitions {
			results[shareKey{t.TopicID, a.Partition}] = a
		}
	}
	r.Topics = nil
	if r.ErrorCode == 0 {
		places := map[[16]byte]int{}
		for p, acks := range c.acks {
			a, ok := results[p.shareKey]
			if !ok && len(acks.physical) > 0 {
				// The broker's response omits the partition, so the client must not be told that the acknowledgement succeeded.
				acks.physical = nil
				continue
			} else if !ok {
				a = kmsg.NewShareAcknowledgeResponseTopicPartition()
				a.Partition = p.partition
				a.CurrentLeader.LeaderID = -1
				a.CurrentLeader.LeaderEpoch = -1
			}
			a.ErrorCode = cmp.Or(acks.code, a.ErrorCode)
			acks.code = a.ErrorCode
			t := topicEntry(&r.Topics, places, p.clientTopicID, kmsg.ShareAcknowledgeResponseTopic{TopicID: p.clientTopicID})
			t.Partitions = append(t.Partitions, a)
		}
		c.forgetAcknowledged()
	}
	c.s.dropUnusedParts()
	replyKmsg(c.x, r)
}
