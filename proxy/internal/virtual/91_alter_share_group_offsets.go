package virtual

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// handleAlterShareOffsets sets a share group's start at the record that has the virtual offset. It never sets one beyond
// the log's end, because any record may come to lie there after a cut.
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
		a := &shareChange{h: h, q: q}
		a.sort(denied)
		if len(a.due) == 0 || a.failed != 0 {
			a.send(x)
			return
		}
		h.translate(x, a.due, true, func() { a.send(x) })
	})
}

// shareChange is an AlterShareGroupOffsets on its way to the broker.
type shareChange struct {
	h       *Handlers
	q       *kmsg.AlterShareGroupOffsetsRequest
	due     []*groupOffset
	refused []kmsg.AlterShareGroupOffsetsResponseTopic
	failed  int16 // the client must send all of it again
}

// sort takes the denied topics out of the request, and finds the offsets to translate.
func (a *shareChange) sort(denied map[string]int16) {
	asked := a.q.Topics
	a.q.Topics = nil
	for _, t := range asked {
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

func (a *shareChange) add(topic string, partition int32, start *int64) {
	switch p := a.h.snapshot(partkey.Of(topic, partition), [16]byte{}); {
	case *start < 0: // the group begins where its config says
	case a.h.view.Fresh() && a.h.view.Partition(topic, partition) == nil: // the broker refuses a partition that doesn't exist
	case p == nil || rebuilt(p) || a.h.rewriting(topic):
		a.failed = groupWaits
	case !a.h.inJump(p, *start):
		a.due = append(a.due, &groupOffset{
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

// startWithin limits the brokers' offset of a start to their log. While the log is mirrored, the source may have records between the
// copy's end and the start. The group would get those, so the client must retry until they are here.
func (o *groupOffset) startWithin(ctx context.Context, t Translator, k partkey.Key, at int64) (int64, error) {
	hw, err := t.End(ctx, k)
	at = min(at, hw)
	if err != nil || o.log.Open().Kind != epoch.Mirrored {
		return at, err
	}
	reached, err := t.Translate(ctx, k, o.log, at, false)
	if err != nil {
		return 0, err
	}
	// The log lacks the source's last markers, and whatever retention has removed. The checkpoint counts both.
	if _, end := sourceEnd(o.startIn, at, reached); max(reached, end) < o.given {
		return 0, errNotCopied
	}
	return at, nil
}

func (a *shareChange) send(x Exchange) {
	if a.failed != 0 {
		replyKmsg(x, &kmsg.AlterShareGroupOffsetsResponse{Version: a.q.Version, ErrorCode: a.failed})
		return
	}
	ask(x, a.q, func(r *kmsg.AlterShareGroupOffsetsResponse) {
		if r.ErrorCode == 0 { // an error of the group takes precedence
			r.Topics = append(r.Topics, a.refused...)
		}
		replyKmsg(x, r)
	})
}
