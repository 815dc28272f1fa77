package protocol

import "fmt"

// skimmer is a streaming parser that skips over the body of a flexible Kafka message, to find the brokers' addresses or the topic ids
// without decoding the rest. The body may arrive in chunks. The skimmer reads only counts and lengths, so its state is a few words for a
// message of any size.
//
// It follows a list of fields, called a shape, and stops at the end of that list. For Fetch and Share responses, that is just before the
// brokers' addresses.
type skimmer struct {
	stack []skimLevel
	skip  uint64 // the number of bytes still to skip
	v     uint64 // the part of a varint that has been read so far
	shift uint
	ids   []*[16]byte // pointers to the topic ids found in the body
}

// skimLevel is one entry on the stack of the streaming parser [skimmer]. It holds the parser's position within one array or struct of a
// Kafka message.
type skimLevel struct {
	fields    []skimField
	i         int
	remaining uint64 // the number of elements left, including the current one
}

// skimKind is the wire type of a field in a Kafka message, such as fixed bytes or a compact array. It tells the streaming parser [skimmer]
// how to find the field's end.
type skimKind uint8

const (
	skimFixed    skimKind = iota // n bytes
	skimBytes                    // compact (nullable) string or bytes
	skimArray                    // compact (nullable) array of elem
	skimTags                     // tagged fields
	skimVarint                   // an unsigned varint
	skimSized                    // a length followed by that many bytes, as in the content of a tagged field
	skimID                       // a topic id, whose 16 bytes must arrive in one call of feed
	skimOptional                 // a nullable struct of elem
)

// skimField describes the wire layout of one field of a Kafka message, so that the streaming parser [skimmer] can skip the field. A list of
// skimField values, called a shape, describes a message.
type skimField struct {
	kind skimKind
	n    uint64
	elem []skimField
}

func fixed(n uint64) skimField             { return skimField{kind: skimFixed, n: n} }
func array(elem ...skimField) skimField    { return skimField{kind: skimArray, elem: elem} }
func sequence(fs ...skimField) []skimField { return fs }

// These shapes describe the layouts of messages, and are read-only. A sum such as 4+2 stands for consecutive fields of fixed size.
var (
	bytesField = skimField{kind: skimBytes}
	tagsField  = skimField{kind: skimTags, elem: sequence(skimField{kind: skimVarint}, skimField{kind: skimSized})}

	// These shapes describe Produce responses up to the tagged fields: v10 to v12 with topic names, and v13 with topic ids.
	shapeProduceName = sequence(array(bytesField, array(producePartitionShape...), tagsField), fixed(4))
	shapeProduceID   = sequence(array(fixed(16), array(producePartitionShape...), tagsField), fixed(4))

	// A partition of a Produce response has its number, error code, base offset, log append time and log start offset, then the record
	// errors, and then a message.
	producePartitionShape = sequence(fixed(4+2+8+8+8), array(fixed(4), bytesField, tagsField), bytesField, tagsField)

	// shapeFetch describes Fetch responses from v16 on, up to the tagged fields: throttle time, error code, session id and topics.
	shapeFetch = sequence(fixed(4+2+4), array(fixed(16), array(
		fixed(4+2+8+8+8),             // partition, error, high watermark, last stable offset, log start
		array(fixed(8+8), tagsField), // aborted transactions
		fixed(4),                     // preferred read replica
		bytesField,                   // records
		tagsField,
	), tagsField))

	shareLeader = fixed(4 + 4)

	// These shapes describe ShareFetch responses up to the endpoints. v1 adds the lock timeout.
	shapeShareFetch0 = sequence(fixed(4+2), bytesField, shareFetchTopics)
	shapeShareFetch1 = sequence(fixed(4+2), bytesField, fixed(4), shareFetchTopics)
	shareFetchTopics = array(fixed(16), array(
		fixed(4+2), bytesField, fixed(2), bytesField, // partition, error, message; acknowledge error, message
		shareLeader, tagsField,
		bytesField,                     // records
		array(fixed(8+8+2), tagsField), // acquired records
		tagsField,
	), tagsField)

	// These shapes describe ShareAcknowledge responses up to the endpoints. v2 adds the lock timeout.
	shapeShareAck0 = sequence(fixed(4+2), bytesField, shareAckTopics)
	shapeShareAck2 = sequence(fixed(4+2), bytesField, fixed(4), shareAckTopics)
	shareAckTopics = array(fixed(16), array(fixed(4+2), bytesField, shareLeader, tagsField, tagsField), tagsField)
)

// endpointShape returns the layout of a response up to its node endpoints, or nil if the response doesn't end with endpoints. tagged
// reports whether the endpoints are in the top-level tag 0, rather than in a plain array before the tags.
func endpointShape(key, version int16) (shape []skimField, tagged bool) {
	switch {
	case key == KeyProduce && version >= 13:
		return shapeProduceID, true
	case key == KeyProduce && version >= 10:
		return shapeProduceName, true
	case key == KeyFetch && version >= 16:
		return shapeFetch, true
	case key == KeyShareFetch && version == 0:
		return shapeShareFetch0, false
	case key == KeyShareFetch:
		return shapeShareFetch1, false
	case key == KeyShareAcknowledge && version <= 1:
		return shapeShareAck0, false
	case key == KeyShareAcknowledge:
		return shapeShareAck2, false
	}
	return nil, false
}

func (s *skimmer) start(shape []skimField) {
	s.stack = append(s.stack[:0], skimLevel{fields: shape, remaining: 1})
	s.skip = 0
	s.v = 0
	s.shift = 0
}

// feed consumes b up to the end of the skimmer's list of fields, and returns the number of bytes consumed. done reports whether it reached
// that end.
func (s *skimmer) feed(b []byte) (n int, done bool, err error) {
	for {
		if s.skip > 0 {
			take := min(s.skip, uint64(len(b)-n))
			n += int(take)
			s.skip -= take
			if s.skip > 0 {
				return n, false, nil
			}
		}
		if len(s.stack) == 0 {
			return n, true, nil
		}
		top := &s.stack[len(s.stack)-1]
		if top.i == len(top.fields) {
			top.i = 0
			top.remaining--
			if top.remaining == 0 {
				s.stack = s.stack[:len(s.stack)-1]
			}
			continue
		}
		f := &top.fields[top.i]
		if f.kind == skimFixed {
			s.skip = f.n
			top.i++
			continue
		}
		if n == len(b) {
			return n, false, nil
		}
		switch f.kind {
		case skimID:
			if len(b)-n < 16 {
				return n, false, ErrShort
			}
			s.ids = append(s.ids, (*[16]byte)(b[n:]))
			s.skip = 16
			top.i++
			continue
		case skimOptional:
			s.skip = 1
			top.i++
			if int8(b[n]) >= 0 {
				s.stack = append(s.stack, skimLevel{fields: f.elem, remaining: 1})
			}
			continue
		}
		s.v |= uint64(b[n]&0x7f) << s.shift
		more := b[n] >= 0x80
		n++
		s.shift += 7
		if more {
			if s.shift >= 35 {
				return n, false, fmt.Errorf("%w", ErrVarint)
			}
			continue
		}
		v := s.v
		s.v = 0
		s.shift = 0
		if v > 1<<32-1 {
			return n, false, fmt.Errorf("%w", ErrVarint)
		}
		top.i++
		switch f.kind {
		case skimBytes:
			if v > 0 {
				s.skip = v - 1
			}
		case skimSized:
			s.skip = v
		case skimArray:
			if v > 1 {
				s.stack = append(s.stack, skimLevel{fields: f.elem, remaining: v - 1})
			}
		case skimTags:
			if v > 0 {
				s.stack = append(s.stack, skimLevel{fields: f.elem, remaining: v})
			}
		}
	}
}
