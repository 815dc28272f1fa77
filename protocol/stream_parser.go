package protocol

import "fmt"

// skimmer steps over a flexible message body that arrives in chunks. It reads only counts and lengths, so its state is
// a few words for a message of any size. It stops at the end of its shape, which for Fetch and Share answers is just
// before the brokers' addresses.
type skimmer struct {
	stack []skimLevel
	skip  uint64 // bytes still to step over
	v     uint64 // varint being read
	shift uint
	ids   []*[16]byte // where the fields of kind skimID lie
}

type skimLevel struct {
	fields []skimField
	i      int
	left   uint64 // elements left, this one included
}

type skimKind uint8

const (
	skimFixed    skimKind = iota // n bytes
	skimBytes                    // compact (nullable) string or bytes
	skimArray                    // compact (nullable) array of elem
	skimTags                     // tagged fields
	skimVarint                   // a number
	skimSized                    // length, then as many bytes (content of a tagged field)
	skimID                       // a topic id, which must lie within one chunk
	skimOptional                 // a nullable struct of elem
)

type skimField struct {
	kind skimKind
	n    uint64
	elem []skimField
}

func fixed(n uint64) skimField             { return skimField{kind: skimFixed, n: n} }
func array(elem ...skimField) skimField    { return skimField{kind: skimArray, elem: elem} }
func sequence(fs ...skimField) []skimField { return fs }

// Shapes are read-only. Numbers are the sums of fixed fields that follow each other.
var (
	aBytes   = skimField{kind: skimBytes}
	someTags = skimField{kind: skimTags, elem: sequence(skimField{kind: skimVarint}, skimField{kind: skimSized})}

	// Produce answers v10 to v12 and v13 up to the tagged fields.
	shapeProduceName = sequence(array(aBytes, array(producePartitionShape...), someTags), fixed(4))
	shapeProduceID   = sequence(array(fixed(16), array(producePartitionShape...), someTags), fixed(4))

	// partition, error, base offset, log append time, log start; record errors; message.
	producePartitionShape = sequence(fixed(4+2+8+8+8), array(fixed(4), aBytes, someTags), aBytes, someTags)

	// Fetch answers v16 and up, up to the tagged fields: throttle, error, session; topics.
	shapeFetch = sequence(fixed(4+2+4), array(fixed(16), array(
		fixed(4+2+8+8+8),            // partition, error, high watermark, last stable offset, log start
		array(fixed(8+8), someTags), // aborted transactions
		fixed(4),                    // preferred read replica
		aBytes,                      // records
		someTags,
	), someTags))

	shareLeader = fixed(4 + 4)

	// ShareFetch answers up to the endpoints; v1 adds the lock timeout.
	shapeShareFetch0 = sequence(fixed(4+2), aBytes, shareFetchTopics)
	shapeShareFetch1 = sequence(fixed(4+2), aBytes, fixed(4), shareFetchTopics)
	shareFetchTopics = array(fixed(16), array(
		fixed(4+2), aBytes, fixed(2), aBytes, // partition, error, message; acknowledge error, message
		shareLeader, someTags,
		aBytes,                        // records
		array(fixed(8+8+2), someTags), // acquired
		someTags,
	), someTags)

	// ShareAcknowledge answers up to the endpoints; v2 adds the lock timeout.
	shapeShareAck0 = sequence(fixed(4+2), aBytes, shareAckTopics)
	shapeShareAck2 = sequence(fixed(4+2), aBytes, fixed(4), shareAckTopics)
	shareAckTopics = array(fixed(16), array(fixed(4+2), aBytes, shareLeader, someTags, someTags), someTags)
)

// endpointShape returns the shape of an answer up to its node endpoints, or nil if it doesn't end with any. tagged
// reports whether they are the top-level tag 0, rather than a plain array before the tags.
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
	s.stack = append(s.stack[:0], skimLevel{fields: shape, left: 1})
	s.skip = 0
	s.v = 0
	s.shift = 0
}

// feed consumes b up to the end of the shape and returns the number of bytes consumed. done reports whether it reached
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
			top.left--
			if top.left == 0 {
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
				s.stack = append(s.stack, skimLevel{fields: f.elem, left: 1})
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
				s.stack = append(s.stack, skimLevel{fields: f.elem, left: v - 1})
			}
		case skimTags:
			if v > 0 {
				s.stack = append(s.stack, skimLevel{fields: f.elem, left: v})
			}
		}
	}
}
