package virtual

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// handleTxnOffsetCommit serves a TxnOffsetCommit. It converts the offsets of topics that were detached with same_offsets to the brokers'
// numbering. It refuses the offsets of other detached topics, and of topics whose detach is under way.
func (h *Handlers) handleTxnOffsetCommit(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrTxnOffsetCommitRequest()
	c := &offsetCommit{groupOffsets: groupOffsets{h: h}, x: x}
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	for _, t := range q.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			c.add(t.Topic, t.TopicID, &p.Partition, &p.Offset, &p.LeaderEpoch)
		}
	}
	c.prepare(switchWait, func() {
		sendRequest(x, q, func(r *kmsg.TxnOffsetCommitResponse) {
			for _, t := range r.Topics {
				for i := range t.Partitions {
					c.restoreRefused(t.Topic, t.TopicID, &t.Partitions[i].Partition, &t.Partitions[i].ErrorCode)
				}
			}
			replyKmsg(x, r)
		})
	})
}
