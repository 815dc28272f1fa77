package protocol

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// ProduceRequest is a decoded Produce request, v0 to v13, whose records alias the request's body. The proxy uses it to refuse some
// partitions and forward the others.
//
// A handler marks partitions with Refuse. It then forwards the rest with EncodeAllowed, and completes the broker's response with
// MergeAnswer. If nothing is forwarded, AppendAnswer builds the whole response. A request with acks=0 gets no response, so a refusal closes
// the connection, as in Kafka (M15).
type ProduceRequest struct {
	Version         int16
	TransactionalID []byte // v3+; aliases the body, and is nil for null
	Acks            int16  // 0 none, 1 leader, −1 all
	TimeoutMillis   int32
	Topics          []ProduceTopic
	Tags            Tags
	body            []byte
	topicsAt        int // where the array of topics begins
}

// ProduceTopic is one topic of a Produce request. It has a Name up to v12 and an ID from v13.
type ProduceTopic struct {
	Name       string
	ID         [16]byte
	Partitions []ProducePartition
	Tags       Tags
}

// ProducePartition is one partition of a decoded Produce request. It has the records, and remembers whether the proxy responds for the
// partition itself instead of forwarding it.
type ProducePartition struct {
	Partition int32
	Records   []byte // aliases the body, and is nil for null
	// The records lie at [RecordsStart, RecordsEnd) in the body.
	RecordsStart, RecordsEnd int

	start, end int // the byte range of the partition's whole entry in the body
	refused    bool
	code       int16
	message    string
	base       int64
}

// Refuse keeps the partition from being forwarded. The partition's response has the error code and, from v8, the message. POLICY_VIOLATION
// (44) fails a producer at once, while a retriable code makes an idempotent producer retry for ever.
func (p *ProducePartition) Refuse(code int16, message string) {
	p.refused = true
	p.code = code
	p.message = message
	p.base = -1
}

// Acknowledge marks a partition whose batch is in the log already. The partition is not forwarded, and its response reports success with
// the given base offset.
func (p *ProducePartition) Acknowledge(base int64) {
	p.refused = true
	p.code = 0
	p.message = ""
	p.base = base
}

// Refused reports whether Refuse or Acknowledge was called.
func (p *ProducePartition) Refused() bool { return p.refused }

const (
	produceFlexible = 9
	produceTopicIDs = 13
	produceMax      = 13
)

// OldRecords reports whether the request carries message sets of magic 0 or 1, as all versions before v3 do (KIP-98). These formats don't
// have the fields that a mirrored topic needs, so the proxy refuses them for mirrored topics.
func (q *ProduceRequest) OldRecords() bool { return q.Version < 3 }

// Decode reads a body of the given version. On an error q is unusable.
func (q *ProduceRequest) Decode(version int16, body []byte) error {
	if version < 0 || version > produceMax {
		return fmt.Errorf("%w: Produce v%d", ErrUnknownVersion, version)
	}
	*q = ProduceRequest{Version: version, Topics: q.Topics[:0], body: body}
	r := wireReader{b: body, flex: version >= produceFlexible}
	if version >= 3 {
		if id, ok := r.nullableString(); ok {
			q.TransactionalID = id
		}
	}
	q.Acks = r.i16()
	q.TimeoutMillis = r.i32()
	q.topicsAt = r.off
	n, _ := r.arrayLen(produceTopicMin(version))
	for range n {
		var t *ProduceTopic
		q.Topics, t = grow(q.Topics)
		t.decode(version, &r)
		if r.err != nil {
			break
		}
	}
	q.Tags = r.tags()
	if err := r.done(); err != nil {
		return fmt.Errorf("produce request v%d: %w", version, err)
	}
	return nil
}

func produceTopicMin(version int16) int {
	switch {
	case version >= produceTopicIDs:
		return 16 + 1 + 1
	case version >= produceFlexible:
		return 1 + 1 + 1
	}
	return 2 + 4
}

func (t *ProduceTopic) decode(version int16, r *wireReader) {
	t.Partitions = t.Partitions[:0]
	if version >= produceTopicIDs {
		t.Name = ""
		t.ID = r.uuid()
	} else {
		t.Name = keepString(t.Name, r.str())
		t.ID = [16]byte{}
	}
	n, _ := r.arrayLen(4 + 1)
	for range n {
		p := ProducePartition{start: r.off}
		p.Partition = r.i32()
		p.Records, _ = r.nullableBytes()
		p.RecordsEnd = r.off
		p.RecordsStart = r.off - len(p.Records)
		r.tags()
		p.end = r.off
		if r.err != nil {
			return
		}
		t.Partitions = append(t.Partitions, p)
	}
	t.Tags = r.tags()
}

// SetAcks changes acks, in the body too.
func (q *ProduceRequest) SetAcks(acks int16) {
	q.Acks = acks
	binary.BigEndian.PutUint16(q.body[q.topicsAt-6:], uint16(acks)) // acks and the timeout come directly before the topics
}

// Count returns the number of refused partitions, and the number of all partitions.
func (q *ProduceRequest) Count() (refused, all int) {
	for i := range q.Topics {
		all += len(q.Topics[i].Partitions)
		refused += q.Topics[i].countRefused()
	}
	return refused, all
}

func (t *ProduceTopic) countRefused() (n int) {
	for i := range t.Partitions {
		if t.Partitions[i].refused {
			n++
		}
	}
	return n
}

// EncodeAllowed resets parts and writes the request into it. It omits the refused partitions, and the topics whose partitions are all
// refused. Each remaining partition aliases the original body.
func (q *ProduceRequest) EncodeAllowed(parts *Parts) {
	parts.Reset()
	flex := q.Version >= produceFlexible
	topics := 0
	for i := range q.Topics {
		if t := &q.Topics[i]; t.countRefused() < len(t.Partitions) || len(t.Partitions) == 0 {
			topics++
		}
	}
	parts.addPayload(q.body[:q.topicsAt])
	parts.meta = appendCount(parts.meta, topics, flex)
	for i := range q.Topics {
		t := &q.Topics[i]
		refused := t.countRefused()
		if refused == len(t.Partitions) && refused > 0 {
			continue
		}
		if q.Version >= produceTopicIDs {
			parts.meta = append(parts.meta, t.ID[:]...)
		} else {
			parts.meta = appendStr(parts.meta, t.Name, flex)
		}
		parts.meta = appendCount(parts.meta, len(t.Partitions)-refused, flex)
		for j := range t.Partitions {
			if p := &t.Partitions[j]; !p.refused {
				parts.addPayload(q.body[p.start:p.end])
			}
		}
		if flex {
			parts.meta = t.Tags.appendTo(parts.meta)
		}
	}
	if flex {
		parts.meta = q.Tags.appendTo(parts.meta)
	}
}

// AppendAnswer appends a response that has only the refused partitions.
func (q *ProduceRequest) AppendAnswer(dst []byte) []byte {
	resp := kmsg.NewProduceResponse()
	resp.Version = q.Version
	q.addRefused(&resp)
	return resp.AppendTo(dst)
}

// MergeAnswer adds the refused partitions to body, which is the broker's response to the request from EncodeAllowed. Topics keep the
// broker's order, and wholly refused topics come last.
func (q *ProduceRequest) MergeAnswer(body []byte) ([]byte, error) {
	resp := kmsg.NewProduceResponse()
	if err := DecodeBody(q.Version, body, &resp); err != nil {
		return nil, err
	}
	q.addRefused(&resp)
	return resp.AppendTo(nil), nil
}

func (q *ProduceRequest) addRefused(resp *kmsg.ProduceResponse) {
	for i := range q.Topics {
		t := &q.Topics[i]
		if t.countRefused() == 0 {
			continue
		}
		var out *kmsg.ProduceResponseTopic
		for k := range resp.Topics {
			if o := &resp.Topics[k]; o.TopicID == t.ID && o.Topic == t.Name {
				out = o
				break
			}
		}
		if out == nil {
			o := kmsg.NewProduceResponseTopic()
			o.Topic = t.Name
			o.TopicID = t.ID
			resp.Topics = append(resp.Topics, o)
			out = &resp.Topics[len(resp.Topics)-1]
		}
		for j := range t.Partitions {
			p := &t.Partitions[j]
			if !p.refused {
				continue
			}
			o := kmsg.NewProduceResponseTopicPartition()
			o.Partition = p.Partition
			o.ErrorCode = p.code
			o.BaseOffset = p.base
			if p.message != "" {
				o.ErrorMessage = &p.message
			}
			out.Partitions = append(out.Partitions, o)
		}
	}
}
