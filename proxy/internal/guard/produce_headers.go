package guard

import (
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
)

// Headers follows a request as [Produce] does, and collects the headers of the batches that have a producer id. It changes nothing.
type Headers struct {
	walk    Produce
	next    held.Header
	size    int // of the records that next begins
	missing int // how many bytes of next have yet to come
	found   []held.Header
}

// maxHeaders bounds the memory for one request. It is far above the partitions that a broker leads.
const maxHeaders = 50_000

// Begin starts a request, whose client id follows the first skip bytes that Feed gets.
func (h *Headers) Begin(version int16, skip int) {
	h.walk.Begin(version, nil, skip)
	h.missing = 0
	h.found = nil
	h.next.Owner = overdue.Anonymous
}

// Feed takes the next bytes of the request. It does nothing unless one has begun.
func (h *Headers) Feed(b []byte) {
	for p := &h.walk; len(b) > 0; {
		if h.missing > 0 { // these bytes are among those to skip
			h.readHeader(b)
		}
		n := min(p.skip, len(b))
		b = b[n:]
		p.skip -= n
		if len(b) == 0 {
			return
		}
		switch p.field {
		case atEnd:
			return
		case atTransaction:
			n = min(p.all-p.have, len(b))
			h.next.Owner = h.next.Owner.With(b[:n])
			b = b[n:]
			p.have += n
			if p.have == p.all {
				p.toTopics()
			}
		case atTopic:
			n = min(p.all-p.have, len(b))
			copy(p.text[min(p.have, maxName):], b[:n])
			b = b[n:]
			p.have += n
			if p.have == p.all {
				h.next.Topic = ledger.HashTopic(p.text[:min(p.all, maxName)])
				p.field = atPartitionCount
			}
		case atPartition:
			h.next.Partition = h.next.Partition<<8 | int32(b[0])
			p.readNumber(b[:1])
			b = b[1:]
		case atRecordsSize:
			b = p.readNumber(b)
			if p.skip >= len(h.next.Bytes) {
				h.size = p.skip
				h.missing = len(h.next.Bytes)
			}
		default:
			b = p.readNumber(b)
		}
	}
}

func (h *Headers) readHeader(b []byte) {
	batch := h.next.Batch()
	h.missing -= copy(batch[len(batch)-h.missing:], b)
	switch {
	case h.missing != 0:
		// More of the header is still to come.
	case batch.Magic() != 2 || batch.ProducerID() < 0:
		// The batch has no producer id, so it has no sequence numbers to keep track of. Formats before version 2 never have one.
	case batch.Size() > h.size:
		// The batch is malformed, because it claims more bytes than the partition's records have.
	case len(h.found) < maxHeaders:
		h.found = append(h.found, h.next)
	}
}

// End ends the request, and returns its headers.
func (h *Headers) End() (found []held.Header) {
	found = h.found
	h.found = nil
	h.missing = 0
	h.walk.field = atEnd
	return found
}
