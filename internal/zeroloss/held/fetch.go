package held

import (
	"encoding/binary"
	"errors"
	"io"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// These are the first versions of Fetch with an isolation level, and without a replica id before it.
const (
	withIsolation    = 4
	withoutReplicaID = 15
)

func (q *Request) readFetch(version int16, body []byte) {
	at := 12 // the longest wait, the least bytes and the most
	if version < withoutReplicaID {
		at += 4
	}
	// A version without an isolation level reads uncommitted records, and so does level 0 (read_uncommitted). Such a consumer doesn't have
	// to wait until transaction markers are copied.
	q.uncommitted = version < withIsolation || (len(body) > at && body[at] == 0)
}

func (a *Answer) fetch(r *protocol.FetchResponse, f visit, last bool) {
	number := 0
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			number++
			if p.ErrorCode != 0 && len(p.Records) == 0 {
				continue
			}

			n := zeroloss.Need{Key: partkey.Of(t.Name, p.Partition), ID: t.ID, End: p.HighWatermark}
			// reader is the consumer's position after this response. One that gets nothing stands at its end of the log.
			reader := p.LastStableOffset
			if a.uncommitted {
				reader = p.HighWatermark
			}

			if len(p.Records) > 0 && len(p.Records[0]) > 0 {
				n.Safe = endOf(p.Records[0], p.HighWatermark)
				if !a.uncommitted {
					// A read_committed consumer also learns how these transactions have ended, so their markers must be copied too.
					n.Stable = min(n.Safe, p.LastStableOffset)
				}
				start := startOf(p.Records[0])
				end := n.Safe
				if unmet := f(number, n); unmet != nil {
					p.Records[0] = a.safePart(p.Records[0], *unmet)
				}
				a.gives = a.gives || len(p.Records[0]) > 0
				if last { // until then, all of them may become safe
					end = endOf(p.Records[0], p.HighWatermark)
				}
				reader = max(start, end)
			}
			a.lower(p, &n, reader)
		}
	}
}

// lower ends a partition's log at the safe offset, but not before the reader, which another front may have taken further. kafka-go
// takes an answer without records below the high watermark for a broken connection.
func (a *Answer) lower(p *protocol.FetchPartition, n *zeroloss.Need, reader int64) {
	if reader >= p.HighWatermark {
		return
	}
	end := a.Gate.End(n)
	if !end.Known {
		return // Clients may have been told of later offsets, and a log's end must never go back (Z17).
	}

	if !a.uncommitted {
		end.Stable = max(end.Stable, reader)
	}
	high := min(p.HighWatermark, max(end.Safe, reader))
	if stable := min(p.LastStableOffset, end.Stable, high); high != p.HighWatermark || stable != p.LastStableOffset {
		p.HighWatermark = high
		p.LastStableOffset = stable
		a.beyond = true
	}
}

// startOf returns the offset with which batches of any format begin.
func startOf(records []byte) int64 {
	if len(records) < 8 {
		return 0
	}
	return int64(binary.BigEndian.Uint64(records))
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
		end = max(end, b.NextOffset())
		records = rest
	}
}

// safePart returns the first batches that may pass, so that a reader who is behind gets on.
func (a *Answer) safePart(records []byte, whole zeroloss.Need) []byte {
	for rest := records; ; {
		b, after, err := protocol.NextBatch(rest)
		n := whole
		if err == nil {
			n.Safe = b.NextOffset()
			n.Stable = min(b.NextOffset(), whole.Stable)
		}
		if err != nil || !a.Gate.Passes(&n) {
			return records[:len(records)-len(rest)]
		}
		rest = after
	}
}
