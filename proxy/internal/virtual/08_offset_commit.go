package virtual

import (
	"math"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// commit is an OffsetCommit or a TxnOffsetCommit while some topic is detached. It gives that topic's partitions numbers
// that no topic has. The broker then authorises the whole request and stores only the other topics' offsets.
type commit struct {
	h    *Handlers
	code int16 // for the refused partitions; 0 if there are none
}

// noPartition lies above every partition's number.
const noPartition = math.MaxInt32/2 + 1

func (c *commit) hide(name string, id [16]byte, partition *int32) {
	topic, ok := c.h.mirrorTopic(name, id)
	if !ok || *partition < 0 {
		return
	}
	switch c.h.detachStep(topic) {
	case "":
		return
	case ledger.Detached:
		c.code = kerr.PolicyViolation.Code
	default:
		c.code = kerr.CoordinatorLoadInProgress.Code
	}
	*partition |= noPartition
}

func (c *commit) restore(partition *int32, code *int16) {
	if *partition < noPartition {
		return
	}
	*partition -= noPartition
	if *code == 0 || *code == kerr.UnknownTopicOrPartition.Code {
		*code = c.code
	}
}

func (h *Handlers) handleOffsetCommit(x Exchange, version int16, body []byte) {
	q, c := kmsg.NewPtrOffsetCommitRequest(), commit{h: h}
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
	ask(x, q, func(r *kmsg.OffsetCommitResponse) {
		for _, t := range r.Topics {
			for i := range t.Partitions {
				c.restore(&t.Partitions[i].Partition, &t.Partitions[i].ErrorCode)
			}
		}
		replyKmsg(x, r)
	})
}
