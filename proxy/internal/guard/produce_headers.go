package guard

import (
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
)

// HeaderScanner parses a Produce request while it streams to the broker, and collects the headers of the batches that have a producer id.
// The proxy uses them to track producers' sequence numbers. Unlike [ProduceScanner], it changes no byte.
type HeaderScanner struct {
	scanner ProduceScanner
	// next is the batch header that is being read.
	next    held.BatchHeader
	size    int // size of the current partition's records, including the batch header
	missing int // bytes of the current batch header that have not been read yet
	found   []held.BatchHeader
}

// maxHeaders bounds the memory for one request. It is far above the number of partitions that a broker leads.
const maxHeaders = 50_000

// Begin prepares the scanner for a new request. skip is the number of bytes that Feed will get before the request's client id.
func (h *HeaderScanner) Begin(version int16, skip int) {
	h.scanner.Begin(version, nil, skip)
	h.missing = 0
	h.found = nil
	h.next.Owner = overdue.Anonymous
}

// Feed parses the next bytes of the request. It does nothing unless Begin has been called for the request.
func (h *HeaderScanner) Feed(b []byte) {
	for p := &h.scanner; len(b) > 0; {
		if h.missing > 0 {
			// Copy the missing bytes of the batch header now. They are the start of the partition's records, which the next lines skip.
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
			n = min(p.textLen-p.textRead, len(b))
			h.next.Owner = h.next.Owner.With(b[:n])
			b = b[n:]
			p.textRead += n
			if p.textRead == p.textLen {
				p.toTopics()
			}
		case atTopic:
			n = min(p.textLen-p.textRead, len(b))
			copy(p.text[min(p.textRead, maxName):], b[:n])
			b = b[n:]
			p.textRead += n
			if p.textRead == p.textLen {
				h.next.Topic = ledger.HashTopic(p.text[:min(p.textLen, maxName)])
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

func (h *HeaderScanner) readHeader(b []byte) {
	batch := h.next.Batch()
	h.missing -= copy(batch[len(batch)-h.missing:], b)
	switch {
	case h.missing != 0:
		// More of the header is still to come.
	case batch.Magic() != 2 || batch.ProducerID() < 0:
		// The batch has no producer id, so it has no sequence numbers to keep track of. Formats before version 2 never have one.
	case batch.Size() > h.size:
		// The batch is malformed, because its length field exceeds the size of the partition's records.
	case len(h.found) < maxHeaders:
		h.found = append(h.found, h.next)
	}
}

// End finishes the request, and returns the headers that were collected.
func (h *HeaderScanner) End() (found []held.BatchHeader) {
	found = h.found
	h.found = nil
	h.missing = 0
	h.scanner.field = atEnd
	return found
}
