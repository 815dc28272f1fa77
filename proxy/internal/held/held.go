// Package held reads which offsets an answer tells a client of, and takes out those that are not safe on the other cluster. It
// sees answers as clients get them, so it needs to know nothing of mirror topics.
package held

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Patience returns how long an answer may wait, or 0 for an API whose answers never do. A Fetch waits briefly, because its
// other partitions and any heartbeat wait with it, and because the client asks again at once. The records that
// a ShareFetch goes without come again only when their locks have run out.
func Patience(key int16) time.Duration {
	switch key {
	case protocol.KeyProduce, protocol.KeyShareFetch:
		return 5 * time.Second
	case protocol.KeyListOffsets:
		return 2 * time.Second
	case protocol.KeyFetch:
		return 500 * time.Millisecond
	}
	return 0
}

// Answer is one whose API has a [Patience].
type Answer struct {
	Gate         zeroloss.Gate
	Key, Version int16
	Since        int64 // see [zeroloss.Need]

	unmet []place
}

// place is a need of the partition that has a number in the answer's order.
type place struct {
	number int
	zeroloss.Need
}

// Read finds out what a body must wait for.
func (a *Answer) Read(body []byte) error {
	_, err := a.walk(body, false, func(number int, n zeroloss.Need) (refused *zeroloss.Need) {
		if n.Since = a.Since; !a.Gate.Passes(&n) {
			a.unmet = append(a.unmet, place{number, n})
		}
		return nil
	})
	return err
}

// Passes reports whether the client may get the whole answer now.
func (a *Answer) Passes() bool {
	for len(a.unmet) > 0 && a.Gate.Passes(&a.unmet[0].Need) {
		a.unmet = a.unmet[1:]
	}
	return len(a.unmet) == 0
}

// Without returns the body without what is not safe yet. Every client asks for that again.
func (a *Answer) Without(body []byte) ([]byte, error) {
	return a.walk(body, true, func(number int, _ zeroloss.Need) (refused *zeroloss.Need) {
		if len(a.unmet) == 0 || a.unmet[0].number != number {
			return nil
		}
		n := &a.unmet[0].Need
		if a.unmet = a.unmet[1:]; a.Gate.Passes(n) {
			return nil
		}
		return n
	})
}

// visit sees the need of each partition that has one.
type visit func(number int, n zeroloss.Need) (refused *zeroloss.Need)

// walk returns the changed body if it is asked to.
func (a *Answer) walk(body []byte, encode bool, f visit) ([]byte, error) {
	if a.Key == protocol.KeyFetch {
		var r protocol.FetchResponse
		if err := r.Decode(a.Version, body); err != nil {
			return nil, err
		}
		if a.fetch(&r, f); !encode {
			return nil, nil
		}
		var parts protocol.Parts
		r.Encode(&parts)
		return bytes.Join(parts.Bufs(), nil), nil
	}
	r := kmsg.ResponseForKey(a.Key)
	if err := protocol.DecodeBody(a.Version, body, r); err != nil {
		return nil, err
	}
	switch r := r.(type) {
	case *kmsg.ProduceResponse:
		a.produce(r, f)
	case *kmsg.ListOffsetsResponse:
		a.listOffsets(r, f)
	case *kmsg.ShareFetchResponse:
		a.shareFetch(r, f)
	}
	if !encode {
		return nil, nil
	}
	return r.AppendTo(nil), nil
}

// NotCopied is the message for a write that has waited in vain.
const NotCopied = "zero_loss: the other cluster does not have these records yet; lockstep status says why"

// produce waits for a batch's first offset, because batches are mirrored whole.
func (a *Answer) produce(r *kmsg.ProduceResponse, f visit) {
	number := 0
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			n := zeroloss.Need{Key: partkey.Of(t.Topic, p.Partition), ID: t.TopicID, Safe: p.BaseOffset + 1, End: p.BaseOffset}
			// Clients take a duplicate for a success.
			if number++; p.ErrorCode == kerr.DuplicateSequenceNumber.Code || p.ErrorCode == 0 && p.BaseOffset < 0 {
				n.Safe, n.End, n.Blind = 0, -1, true
			} else if p.ErrorCode != 0 {
				continue
			}
			if f(number, n) != nil {
				p.ErrorCode, p.ErrorMessage, p.BaseOffset, p.LogAppendTime = kerr.NotEnoughReplicasAfterAppend.Code, new(NotCopied), -1, -1
			}
		}
	}
}

// withOffsetNotAvailable is the first version of ListOffsets whose clients know that error (KIP-207).
const withOffsetNotAvailable = 5

// listOffsets waits too, because Spark and others store its answers.
func (a *Answer) listOffsets(r *kmsg.ListOffsetsResponse, f visit) {
	number := 0
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			offset := p.Offset
			for _, old := range p.OldStyleOffsets {
				offset = max(offset, old)
			}
			if number++; p.ErrorCode != 0 || offset <= 0 || f(number, zeroloss.Need{Key: partkey.Of(t.Topic, p.Partition), Safe: offset, End: -1}) == nil {
				continue
			}
			p.ErrorCode, p.Offset, p.Timestamp, p.LeaderEpoch, p.OldStyleOffsets = kerr.OffsetNotAvailable.Code, -1, -1, -1, nil
			if a.Version < withOffsetNotAvailable {
				p.ErrorCode = kerr.LeaderNotAvailable.Code
			}
		}
	}
}

// fetch needs no isolation level. What lies below the last stable offset counts as decided for any reader.
func (a *Answer) fetch(r *protocol.FetchResponse, f visit) {
	number := 0
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			if number++; len(p.Records) == 0 {
				continue
			}
			end := endOf(p.Records[0], p.HighWatermark)
			n := zeroloss.Need{Key: partkey.Of(t.Name, p.Partition), ID: t.ID, Safe: end, Stable: min(end, p.LastStableOffset), End: p.HighWatermark}
			if refused := f(number, n); refused != nil {
				p.Records[0] = a.safePart(p.Records[0], *refused)
			}
		}
	}
}

type acquired = kmsg.ShareFetchResponseTopicPartitionAcquiredRecord

// shareFetch can't see whether the group reads only committed records, because the broker keeps that setting.
func (a *Answer) shareFetch(r *kmsg.ShareFetchResponse, f visit) {
	number := 0
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			if number++; len(p.AcquiredRecords) == 0 {
				continue
			}
			n := zeroloss.Need{Key: partkey.Of("", p.Partition), ID: t.TopicID, End: -1, Unsure: transactional(p.Records)}
			for _, r := range p.AcquiredRecords {
				n.Safe = max(n.Safe, r.LastOffset+1)
			}
			if n.Unsure {
				n.Stable = n.Safe
			}
			refused := f(number, n)
			if refused == nil {
				continue
			}
			p.Records = a.safePart(p.Records, *refused)
			end := endOf(p.Records, 0)
			p.AcquiredRecords = slices.DeleteFunc(p.AcquiredRecords, func(r acquired) bool { return r.FirstOffset >= end })
			for j := range p.AcquiredRecords {
				p.AcquiredRecords[j].LastOffset = min(p.AcquiredRecords[j].LastOffset, end-1)
			}
		}
	}
}

// transactional reports whether any batch belongs to a transaction.
func transactional(records []byte) bool {
	for {
		b, rest, err := protocol.NextBatch(records)
		if records = rest; err != nil || b.IsTransactional() {
			return err == nil
		}
	}
}

// endOf returns the offset after the whole batches. Of messages in an old format, only the high watermark tells.
func endOf(records []byte, high int64) (end int64) {
	for {
		b, rest, err := protocol.NextBatch(records)
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, protocol.ErrPartialBatch):
			return end
		case err != nil:
			return max(end, high)
		}
		end, records = max(end, b.NextOffset()), rest
	}
}

// safePart returns the first batches that may pass, so that a reader who is behind gets on.
func (a *Answer) safePart(records []byte, whole zeroloss.Need) []byte {
	for rest := records; ; {
		b, after, err := protocol.NextBatch(rest)
		n := whole
		if err == nil {
			n.Safe, n.Stable = b.NextOffset(), min(b.NextOffset(), whole.Stable)
		}
		if err != nil || !a.Gate.Passes(&n) {
			return records[:len(records)-len(rest)]
		}
		rest = after
	}
}
