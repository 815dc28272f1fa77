package virtual

import (
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// offsetCommit holds the state of one OffsetCommit or TxnOffsetCommit request while some topic is detached or prepared for a detach. It
// converts the offsets of such topics for the broker, or refuses them.
//
// A refused partition stays in the request, under a partition number that no topic has. The broker then authorises the whole request, but
// stores only the other offsets.
type offsetCommit struct {
	groupOffsets
	x       Exchange
	refused map[partkey.Key]int16
}

// noPartition is higher than any real partition number. To refuse a partition in an offset commit, the proxy adds noPartition to its
// number. The broker then still authorises the client, but stores no offset for that partition.
const noPartition = math.MaxInt32/2 + 1

func (c *offsetCommit) add(name string, id [16]byte, partition *int32, offset *int64, epoch *int32) {
	topic, ok := c.h.mirrorTopic(name, id)
	if !ok {
		return
	}
	key := partkey.Of(topic, *partition)
	c.groupOffsets.add(name, id, groupOffset{partition: *partition, offset: offset, epoch: epoch, refuse: func(code int16) {
		if c.refused == nil {
			c.refused = map[partkey.Key]int16{}
		}
		c.refused[key] = code
		*partition |= noPartition
	}})
}

// prepare handles the offsets of topics that are detached, or were filled for a later detach. It refuses each such offset or converts it to
// the brokers' numbering, and then calls send. If the commit has no such topic, prepare forwards it unchanged instead.
func (c *offsetCommit) prepare(left time.Duration, send func()) {
	if left > 0 && c.numberingUnknown() {
		c.x.After(switchPoll, func() { c.prepare(left-switchPoll, send) })
		return
	}
	// A detach waits for the commits in h.writes. This commit is added before the ledger is read, so either the detach waits for the
	// commit, or the commit sees the detach.
	c.x.OnEnd(c.h.writes.begin())
	var open []*groupOffset
	for _, o := range c.all {
		switch step := c.h.detachStep(o.topic); {
		case step == ledger.Detached:
			o.refuse(kerr.PolicyViolation.Code)
		case step != "", c.h.numberingUnknown(o.topic):
			o.refuse(groupRetryLater)
		case c.h.detach.FilledForDetach(o.topic), c.h.detachment(o.topic).KeepsOffsets():
			open = append(open, o)
		}
	}
	c.all = open
	if len(open)+len(c.refused) == 0 {
		c.x.Forward()
		return
	}
	c.convert(c.x, true, send)
}

func (c *offsetCommit) restoreRefused(name string, id [16]byte, partition *int32, code *int16) {
	topic, _ := c.h.mirrorTopic(name, id)
	refusal, ok := c.refused[partkey.Of(topic, *partition-noPartition)]
	if !ok {
		return
	}
	*partition -= noPartition
	if *code == 0 || *code == kerr.UnknownTopicOrPartition.Code {
		*code = refusal
	}
}

func (h *Handlers) handleOffsetCommit(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrOffsetCommitRequest()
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
		sendRequest(x, q, func(r *kmsg.OffsetCommitResponse) {
			for _, t := range r.Topics {
				for i := range t.Partitions {
					c.restoreRefused(t.Topic, t.TopicID, &t.Partitions[i].Partition, &t.Partitions[i].ErrorCode)
				}
			}
			replyKmsg(x, r)
		})
	})
}
