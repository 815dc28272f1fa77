package held

import (
	"encoding/binary"
	"errors"
	"io"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// withIsolation is the first version of Fetch that has an isolation level. withoutReplicaID is the first version whose body doesn't begin
// with a replica id.
const (
	withIsolation    = 4
	withoutReplicaID = 15
)

func (q *Request) readFetch(version int16, body []byte) {
	at := 12 // skips the fields MaxWaitMs, MinBytes and MaxBytes
	if version < withoutReplicaID {
		at += 4
	}
	// A version without an isolation level reads uncommitted records, and so does level 0 (read_uncommitted). The front then holds the
	// response only until the destination has the records, and not their transaction markers too.
	q.uncommitted = version < withIsolation || (len(body) > at && body[at] == 0)
}

func (a *Response) walkFetch(r *protocol.FetchResponse, f needVisitor, last bool) {
	number := 0
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			number++
			if p.ErrorCode != 0 && len(p.Records) == 0 {
				continue
			}

			n := zeroloss.Need{Key: partkey.Of(t.Name, p.Partition), ID: t.ID, End: p.HighWatermark}
			// reader is the consumer's position after this response. A consumer that gets no records is at the last stable offset, or with
			// read_uncommitted at the high watermark.
			reader := p.LastStableOffset
			if a.uncommitted {
				reader = p.HighWatermark
			}

			if len(p.Records) > 0 && len(p.Records[0]) > 0 {
				n.Safe = endOf(p.Records[0], p.HighWatermark)
				if !a.uncommitted {
					// A read_committed consumer also learns whether the transactions of these records have committed. So their markers must
					// be copied too.
					n.Stable = min(n.Safe, p.LastStableOffset)
				}
				start := startOf(p.Records[0])
				end := n.Safe
				if unmet := f(number, n); unmet != nil {
					p.Records[0] = a.releasableBatches(p.Records[0], *unmet)
				}
				a.hasReleasable = a.hasReleasable || len(p.Records[0]) > 0
				if last {
					// The response is checked when it arrives, and again just before it is sent (last). Only the second check removes the
					// uncopied records for good, so only then does their removal move the consumer's position.
					end = endOf(p.Records[0], p.HighWatermark)
				}
				reader = max(start, end)
			}
			a.lowerEndOffsets(p, &n, reader)
		}
	}
}

// lowerEndOffsets lowers a partition's high watermark and last stable offset to where the copy ends. It doesn't go below reader, the
// consumer's position, because another front may have served the consumer beyond the copy's end. The offsets must be lowered because
// kafka-go treats a response without records as a broken connection, if the high watermark is above its position.
func (a *Response) lowerEndOffsets(p *protocol.FetchPartition, n *zeroloss.Need, reader int64) {
	if reader >= p.HighWatermark {
		return
	}
	end := a.Policy.End(n)
	if !end.Known {
		// No end of the copy is known that is safe to show. Keep the broker's offsets, because a log's end must never go back (Z17).
		return
	}

	if !a.uncommitted {
		end.Stable = max(end.Stable, reader)
	}
	high := min(p.HighWatermark, max(end.Safe, reader))
	if stable := min(p.LastStableOffset, end.Stable, high); high != p.HighWatermark || stable != p.LastStableOffset {
		p.HighWatermark = high
		p.LastStableOffset = stable
		a.endLowered = true
	}
}

// startOf returns the base offset of the first batch in records, which may have any message format.
func startOf(records []byte) int64 {
	if len(records) < 8 {
		return 0
	}
	return int64(binary.BigEndian.Uint64(records))
}

// endOf returns the offset that follows the last complete batch in records. For messages in an old format, it returns the high watermark
// instead.
func endOf(records []byte, high int64) (end int64) {
	for {
		b, rest, err := protocol.NextBatch(records)
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, protocol.ErrPartialBatch):
			return end
		case err != nil:
			return max(end, high)
		}
		end = max(end, b.NextOffset())
		records = rest
	}
}

// releasableBatches returns the leading batches that are already copied, so that a consumer that is behind makes progress. The parameter
// whole says how far the partition would have to be copied for all the batches.
func (a *Response) releasableBatches(records []byte, whole zeroloss.Need) []byte {
	for rest := records; ; {
		b, after, err := protocol.NextBatch(rest)
		n := whole
		if err == nil {
			n.Safe = b.NextOffset()
			n.Stable = min(b.NextOffset(), whole.Stable)
		}
		if err != nil || !a.Policy.Passes(&n) {
			return records[:len(records)-len(rest)]
		}
		rest = after
	}
}
