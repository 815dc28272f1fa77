package virtual

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// handleTxnOffsetCommit refuses the offsets of detached topics, as handleOffsetCommit does.
func (h *Handlers) handleTxnOffsetCommit(x Exchange, version int16, body []byte) {
	q, c := kmsg.NewPtrTxnOffsetCommitRequest(), commit{h: h}
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	for _, t := range q.Topics {
		for i := range t.Partitions {
			c.hide(t.Topic, t.TopicID, &t.Partitions[i].Partition)
		}
	}
	if c.code == 0 {
		x.Forward()
		return
	}
	ask(x, q, func(r *kmsg.TxnOffsetCommitResponse) {
		for _, t := range r.Topics {
			for i := range t.Partitions {
				c.restore(&t.Partitions[i].Partition, &t.Partitions[i].ErrorCode)
			}
		}
		replyKmsg(x, r)
	})
}
