package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// The message parsers return these errors, wrapped with details. The rest of such a frame is unreadable, so the caller
// closes the connection and logs the reason.
var (
	// ErrShort means that the frame ends inside a field or before it.
	ErrShort = errors.New("message is shorter than its fields say")
	// ErrCount means that an array declares more elements than the remaining bytes can hold.
	ErrCount = errors.New("array count is larger than the bytes left allow")
	// ErrVarint means that an unsigned varint is longer than 5 bytes or above 2^32-1.
	ErrVarint = errors.New("varint is too long")
	// ErrTrailing means that bytes remain after the last field.
	ErrTrailing = errors.New("bytes are left after the last field")
	// ErrNull means that a non-nullable field is null.
	ErrNull = errors.New("null in a field that can't be null")
)

// wireReader is a cursor that decodes the fields of one Kafka message body. It keeps the first error, and later reads return zero values,
// so callers check for an error once at the end.
type wireReader struct {
	b    []byte
	off  int
	flex bool // compact lengths and tagged fields (KIP-482)
	err  error
}

func (r *wireReader) fail(err error) {
	if r.err == nil {
		r.err = fmt.Errorf("at byte %d of %d: %w", r.off, len(r.b), err)
		r.off = len(r.b)
	}
}

func (r *wireReader) remaining() int { return len(r.b) - r.off }

// next returns the next n bytes. The result aliases the body, and its capacity is n.
func (r *wireReader) next(n int) []byte {
	if n < 0 || n > r.remaining() {
		r.fail(ErrShort)
		return nil
	}
	s := r.b[r.off : r.off+n : r.off+n]
	r.off += n
	return s
}

func (r *wireReader) i8() int8 {
	if s := r.next(1); s != nil {
		return int8(s[0])
	}
	return 0
}

func (r *wireReader) i16() int16 {
	if s := r.next(2); s != nil {
		return int16(binary.BigEndian.Uint16(s))
	}
	return 0
}

func (r *wireReader) i32() int32 {
	if s := r.next(4); s != nil {
		return int32(binary.BigEndian.Uint32(s))
	}
	return 0
}

func (r *wireReader) i64() int64 {
	if s := r.next(8); s != nil {
		return int64(binary.BigEndian.Uint64(s))
	}
	return 0
}

func (r *wireReader) uuid() (id [16]byte) {
	copy(id[:], r.next(16))
	return id
}

// uvarint reads an unsigned varint of at most 5 bytes. Like Kafka's ByteUtils, it accepts encodings that are longer than necessary.
func (r *wireReader) uvarint() uint32 {
	var v uint64
	for i := range 5 {
		s := r.next(1)
		if s == nil {
			return 0
		}
		v |= uint64(s[0]&0x7f) << (7 * i)
		if s[0] < 0x80 {
			if v > 1<<32-1 {
				break
			}
			return uint32(v)
		}
	}
	r.fail(ErrVarint)
	return 0
}

// nullableOfLen reads the n bytes that follow a length field. A length of -1 means null.
func (r *wireReader) nullableOfLen(n int64) (b []byte, null bool) {
	if n == -1 {
		return nil, true
	}
	if n < 0 || n > int64(r.remaining()) {
		r.fail(ErrShort)
		return nil, false
	}
	return r.next(int(n)), false
}

// nullableString reads a string, and returns false for null. The result aliases the body.
func (r *wireReader) nullableString() (s []byte, ok bool) {
	var n int64
	if r.flex {
		n = int64(r.uvarint()) - 1
	} else {
		n = int64(r.i16())
	}
	if r.err != nil {
		return nil, false
	}
	s, null := r.nullableOfLen(n)
	return s, !null && r.err == nil
}

// str reads a string that must not be null. The result aliases the body.
func (r *wireReader) str() []byte {
	s, ok := r.nullableString()
	if !ok {
		r.fail(ErrNull)
	}
	return s
}

// nullableBytes reads a bytes field, and returns false for null. The result aliases the body.
func (r *wireReader) nullableBytes() (s []byte, ok bool) {
	var n int64
	if r.flex {
		n = int64(r.uvarint()) - 1
	} else {
		n = int64(r.i32())
	}
	if r.err != nil {
		return nil, false
	}
	s, null := r.nullableOfLen(n)
	return s, !null && r.err == nil
}

// arrayLen reads an array's count, and returns 0 and false for null. minElem is the smallest size of an element. A
// count that the remaining bytes can't hold is an error, so the caller never allocates for it.
func (r *wireReader) arrayLen(minElem int) (n int, ok bool) {
	var c int64
	if r.flex {
		c = int64(r.uvarint()) - 1
	} else {
		c = int64(r.i32())
	}
	switch {
	case r.err != nil:
		return 0, false
	case c == -1:
		return 0, false
	case c < 0 || c*int64(minElem) > int64(r.remaining()):
		r.fail(ErrCount)
		return 0, false
	}
	return int(c), true
}

// tag reads one tagged field and returns its number, its content and its raw bytes. The slices alias the body.
func (r *wireReader) tag() (tag uint32, data, raw []byte) {
	start := r.off
	tag = r.uvarint()
	n := r.uvarint()
	if int64(n) > int64(r.remaining()) {
		r.fail(ErrShort)
		return 0, nil, nil
	}
	data = r.next(int(n))
	if r.err != nil {
		return 0, nil, nil
	}
	return tag, data, r.b[start:r.off:r.off]
}

// tagCount reads the number of tagged fields. It returns 0 for a version that is not flexible.
func (r *wireReader) tagCount() int {
	if !r.flex {
		return 0
	}
	n := r.uvarint()
	if int64(n)*2 > int64(r.remaining()) {
		r.fail(ErrCount)
		return 0
	}
	return int(n)
}

// tags reads a whole section of tagged fields without interpreting the fields.
func (r *wireReader) tags() Tags {
	var t Tags
	n := r.tagCount()
	start := r.off
	for range n {
		r.tag()
	}
	if n > 0 && r.err == nil {
		t = Tags{Count: n, Raw: r.b[start:r.off:r.off]}
	}
	return t
}

func (r *wireReader) done() error {
	if r.err == nil && r.remaining() > 0 {
		r.fail(ErrTrailing)
	}
	return r.err
}

// Tags holds the undecoded tagged fields (KIP-482) of one struct in a Kafka message, so that they can be written out again unchanged. It
// omits the tagged fields that the enclosing Go struct decodes into fields of its own.
//
// Raw has the fields in their original order, without their count, and aliases the message that it was read from. The zero value has no
// fields.
type Tags struct {
	Count int
	Raw   []byte
}

// Get returns the content of one field, aliasing Raw.
func (t Tags) Get(tag uint32) ([]byte, bool) {
	r := wireReader{b: t.Raw}
	for range t.Count {
		k, data, _ := r.tag()
		if r.err != nil {
			break
		}
		if k == tag {
			return data, true
		}
	}
	return nil, false
}

// add appends one encoded tagged field to t. raw points into the message that is being parsed, and must have no spare capacity. The first
// call stores raw without copying it. The append in a second call then has to allocate, and so never overwrites the message.
func (t *Tags) add(raw []byte) {
	t.Count++
	if t.Raw == nil {
		t.Raw = raw
		return
	}
	t.Raw = append(t.Raw, raw...)
}

// appendTo appends the count and the fields.
func (t Tags) appendTo(dst []byte) []byte {
	dst = appendUvarint(dst, uint32(t.Count))
	return append(dst, t.Raw...)
}

func (t Tags) wireLen() int { return uvarintLen(uint32(t.Count)) + len(t.Raw) }

func appendUvarint(dst []byte, v uint32) []byte {
	for v >= 0x80 {
		dst = append(dst, byte(v)|0x80)
		v >>= 7
	}
	return append(dst, byte(v))
}

func uvarintLen(v uint32) int {
	n := 1
	for v >= 0x80 {
		v >>= 7
		n++
	}
	return n
}

func appendI16(dst []byte, v int16) []byte { return binary.BigEndian.AppendUint16(dst, uint16(v)) }
func appendI32(dst []byte, v int32) []byte { return binary.BigEndian.AppendUint32(dst, uint32(v)) }
func appendI64(dst []byte, v int64) []byte { return binary.BigEndian.AppendUint64(dst, uint64(v)) }

func appendStr[S ~string | ~[]byte](dst []byte, s S, flex bool) []byte {
	if flex {
		dst = appendUvarint(dst, uint32(len(s))+1)
	} else {
		dst = appendI16(dst, int16(len(s)))
	}
	return append(dst, s...)
}

func appendNullStr(dst []byte, flex bool) []byte {
	if flex {
		return append(dst, 0)
	}
	return appendI16(dst, -1)
}

func appendCount(dst []byte, n int, flex bool) []byte {
	if flex {
		return appendUvarint(dst, uint32(n)+1)
	}
	return appendI32(dst, int32(n))
}

// appendNullCount appends the length that means a null array or null bytes.
func appendNullCount(dst []byte, flex bool) []byte {
	if flex {
		return append(dst, 0)
	}
	return appendI32(dst, -1)
}

// grow lengthens s by one element. It keeps that element's old content, so that inner slices are reused.
func grow[T any](s []T) ([]T, *T) {
	if len(s) < cap(s) {
		s = s[:len(s)+1]
	} else {
		var zero T
		s = append(s, zero)
	}
	return s, &s[len(s)-1]
}

// keepString returns b as a string. If old equals b, it returns old, which saves an allocation.
func keepString(old string, b []byte) string {
	if old == string(b) {
		return old
	}
	return string(b)
}

// Parts is an encoded Kafka message body in pieces, for a vectored write that doesn't copy the records. Small pieces share one buffer, and
// payloads alias the caller's memory. Reset prepares a Parts for the next message and keeps its capacity. It is not safe for concurrent
// use.
type Parts struct {
	meta     []byte
	payloads []partsPayload
	bufs     [][]byte
	size     int
}

// partsPayload is one large piece of an encoded message ([Parts]) that is referenced instead of copied, such as a partition's records,
// together with its position in the message.
type partsPayload struct {
	at      int // the position in Parts.meta at which the payload is inserted
	payload []byte
}

// Reset empties p and drops its references to the payloads.
func (p *Parts) Reset() {
	p.meta = p.meta[:0]
	clear(p.payloads)
	p.payloads = p.payloads[:0]
	clear(p.bufs)
	p.bufs = p.bufs[:0]
	p.size = 0
}

func (p *Parts) addPayload(b []byte) {
	if len(b) > 0 {
		p.payloads = append(p.payloads, partsPayload{len(p.meta), b})
		p.size += len(b)
	}
}

// Size is the number of bytes of all pieces.
func (p *Parts) Size() int { return len(p.meta) + p.size }

// Bufs returns the pieces in order. They are valid until Reset or the next encode.
func (p *Parts) Bufs() [][]byte {
	p.bufs = p.bufs[:0]
	last := 0
	for _, c := range p.payloads {
		if c.at > last {
			p.bufs = append(p.bufs, p.meta[last:c.at:c.at])
			last = c.at
		}
		p.bufs = append(p.bufs, c.payload)
	}
	if last < len(p.meta) {
		p.bufs = append(p.bufs, p.meta[last:len(p.meta):len(p.meta)])
	}
	return p.bufs
}

// Append appends a copy of all pieces to dst. It is meant for tests and small messages.
func (p *Parts) Append(dst []byte) []byte {
	for _, b := range p.Bufs() {
		dst = append(dst, b...)
	}
	return dst
}
