package virtual

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// handleAlterShareOffsets serves an AlterShareGroupOffsets, and translates each new start offset to the broker's offset of the same record.
// A start beyond the log's end is never passed on. It can't be translated, because a later truncation would change which record gets that
// broker offset.
func (h *Handlers) handleAlterShareOffsets(x Exchange, version int16, body []byte) {
	q := kmsg.NewPtrAlterShareGroupOffsetsRequest()
	if err := protocol.DecodeBody(version, body, q); err != nil {
		badRequest(x, err)
		return
	}
	var mirrors []string
	for _, t := range q.Topics {
		if h.view.HasTopic(t.Topic) {
			mirrors = append(mirrors, t.Topic)
		}
	}
	if len(mirrors) == 0 {
		x.Forward()
		return
	}
	authorise(x, mirrors, mayRead, func(denied map[string]int16) {
		a := &shareOffsetChange{h: h, q: q}
		a.splitDenied(denied)
		if len(a.toTranslate) == 0 || a.failed != 0 {
			a.send(x)
			return
		}
		h.translate(x, a.toTranslate, true, func() { a.send(x) })
	})
}

// shareOffsetChange holds the state of one client's AlterShareGroupOffsets request while the proxy translates its start offsets to the
// broker's offsets.
type shareOffsetChange struct {
	h           *Handlers
	q           *kmsg.AlterShareGroupOffsetsRequest
	toTranslate []*groupOffset
	refused     []kmsg.AlterShareGroupOffsetsResponseTopic
	failed      int16 // a retriable error for the whole request, or 0
}

// splitDenied removes the topics that the client may not read from the request, and collects the offsets to translate.
func (a *shareOffsetChange) splitDenied(denied map[string]int16) {
	requested := a.q.Topics
	a.q.Topics = nil
	for _, t := range requested {
		if code, ok := denied[t.Topic]; ok {
			rt := kmsg.AlterShareGroupOffsetsResponseTopic{Topic: t.Topic}
			for _, p := range t.Partitions {
				rt.Partitions = append(rt.Partitions,
					kmsg.AlterShareGroupOffsetsResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
			}
			a.refused = append(a.refused, rt)
			continue
		}
		a.q.Topics = append(a.q.Topics, t)
		for i := 0; a.h.view.HasTopic(t.Topic) && i < len(t.Partitions); i++ {
			a.add(t.Topic, t.Partitions[i].Partition, &t.Partitions[i].StartOffset)
		}
	}
}

func (a *shareOffsetChange) add(topic string, partition int32, start *int64) {
	switch p := a.h.snapshot(partkey.Of(topic, partition), [16]byte{}); {
	case *start < 0: // With a negative offset, the group's config determines the start.
	case a.h.view.Fresh() && a.h.view.Partition(topic, partition) == nil: // the broker refuses a partition that doesn't exist
	case p == nil || isRebuilding(p) || a.h.rewriting(topic):
		a.failed = groupRetryLater
	case !a.h.inJump(p, *start):
		a.toTranslate = append(a.toTranslate, &groupOffset{
			group:     a.q.GroupID,
			topic:     topic,
			partition: partition,
			offset:    start,
			log:       p.Log,
			given:     min(*start, epoch.MaxVirtualOffset),
			startIn:   p,
			refuse:    func(code int16) { a.failed = code },
		})
	}
}

var errNotCopied = errors.New("the copy has not reached the offset")

// clampStart lowers a share group's new start, given as a broker's offset, to the high watermark. But the requested start may be ahead of a
// copy that is still being mirrored. With a lowered start, the group would then get records that it was meant to skip. So clampStart
// returns errNotCopied until the copy has reached the requested start, and the client retries.
func (o *groupOffset) clampStart(ctx context.Context, t Translator, k partkey.Key, at int64) (int64, error) {
	hw, err := t.End(ctx, k)
	at = min(at, hw)
	if err != nil || o.log.Open().Kind != epoch.Mirrored {
		return at, err
	}
	reached, err := t.Translate(ctx, k, o.log, at, false)
	if err != nil {
		return 0, err
	}
	// The copy can be complete although its last record ends below the requested start. Transaction markers are not copied, and retention
	// may have removed records. So the start is also compared with the source offset that the mirror has reached.
	if _, end := sourceEnd(o.startIn, at, reached); max(reached, end) < o.given {
		return 0, errNotCopied
	}
	return at, nil
}

func (a *shareOffsetChange) send(x Exchange) {
	if a.failed != 0 {
		replyKmsg(x, &kmsg.AlterShareGroupOffsetsResponse{Version: a.q.Version, ErrorCode: a.failed})
		return
	}
	sendRequest(x, a.q, func(r *kmsg.AlterShareGroupOffsetsResponse) {
		if r.ErrorCode == 0 { // an error of the group takes precedence
			r.Topics = append(r.Topics, a.refused...)
		}
		replyKmsg(x, r)
	})
}
