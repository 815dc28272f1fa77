package protocol

import "fmt"

// RecordView is one decoded record of a batch, as passed to the callback of [Records]. Its slices alias the batch or a reused buffer, so
// copy any bytes that must outlive the callback.
type RecordView struct {
	Attributes     int8
	TimestampDelta int64  // in ms, relative to Batch.BaseTimestamp; Batch.Timestamp returns the absolute time
	OffsetDelta    int32  // relative to Batch.BaseOffset
	Key            []byte // nil for null
	Value          []byte // nil for null
	NumHeaders     int
	Headers        []byte // the encoded headers, without their count; EachHeader decodes them

	keyValue []byte // the encoded key and value, with their lengths
}

// Timestamp returns the record's time in ms, as a consumer sees it. That is the batch's append time, or else the base
// timestamp plus the delta, even if the base is a delete horizon. It is an int64 because times may be negative or
// beyond the year 9999.
func (b Batch) Timestamp(r RecordView) int64 {
	if b.LogAppendTime() {
		return b.MaxTimestamp()
	}
	return b.BaseTimestamp() + r.TimestampDelta
}

// EachHeader calls f for each header in order until f returns false. A nil
// value is null.
func (r RecordView) EachHeader(f func(key, value []byte) bool) error {
	in := recordReader{b: r.Headers}
	for range r.NumHeaders {
		key, value := in.header()
		if in.failed {
			return fmt.Errorf("%w: header does not fit", ErrCorruptBatch)
		}
		if !f(key, value) {
			return nil
		}
	}
	return nil
}

// eachRecord calls f for the n uncompressed records in data. It checks that the sizes fit, that the offset deltas rise
// and don't exceed last, and that no bytes remain (DefaultRecord.readFrom, DefaultRecordBatch).
func eachRecord(data []byte, n, last int32, f func(r *RecordView) error) error {
	in := recordReader{b: data}
	if n < 0 || int64(n)*minRecordSize > int64(len(data)) {
		return fmt.Errorf("%w: %d records in %d bytes", ErrCorruptBatch, n, len(data))
	}
	var r RecordView
	previous := int32(-1)
	for i := range n {
		size := in.varint()
		if in.failed || size < 0 || int(size) > len(in.b) {
			return fmt.Errorf("%w: record %d of %d does not fit", ErrCorruptBatch, i, n)
		}
		if err := r.parse(in.take(int(size))); err != nil {
			return fmt.Errorf("record %d of %d: %w", i, n, err)
		}
		if r.OffsetDelta <= previous || r.OffsetDelta > last {
			return fmt.Errorf("%w: record %d of %d has offset delta %d after %d, last is %d",
				ErrCorruptBatch, i, n, r.OffsetDelta, previous, last)
		}
		previous = r.OffsetDelta
		if err := f(&r); err != nil {
			return err
		}
	}
	if len(in.b) != 0 {
		return fmt.Errorf("%w: %d bytes behind the last record", ErrCorruptBatch, len(in.b))
	}
	return nil
}

// minRecordSize counts one byte each for size, attributes, both deltas, key length, value length and header count.
const minRecordSize = 7

func (r *RecordView) parse(body []byte) error {
	in := recordReader{b: body}
	r.Attributes = int8(in.byte())
	r.TimestampDelta = in.varlong()
	r.OffsetDelta = in.varint()
	rest := in.b
	r.Key = in.bytes()
	r.Value = in.bytes()
	r.keyValue = rest[:len(rest)-len(in.b)]
	r.NumHeaders = int(in.varint())
	r.Headers = in.b
	if in.failed || r.NumHeaders < 0 || r.NumHeaders > len(in.b) { // a header has 2 bytes at least
		return fmt.Errorf("%w: fields do not fit", ErrCorruptBatch)
	}
	for range r.NumHeaders {
		in.header()
		if in.failed {
			return fmt.Errorf("%w: header does not fit", ErrCorruptBatch)
		}
	}
	if len(in.b) != 0 {
		return fmt.Errorf("%w: %d bytes behind the headers", ErrCorruptBatch, len(in.b))
	}
	return nil
}

// recordReader is a cursor that decodes the fields of uncompressed Kafka records. After the first error, failed is set and every read
// returns zero.
type recordReader struct {
	b      []byte
	failed bool
}

func (r *recordReader) fail() {
	r.failed = true
	r.b = nil
}

func (r *recordReader) byte() byte {
	if len(r.b) == 0 {
		r.fail()
		return 0
	}
	c := r.b[0]
	r.b = r.b[1:]
	return c
}

func (r *recordReader) take(n int) []byte {
	if n < 0 || n > len(r.b) {
		r.fail()
		return nil
	}
	s := r.b[:n:n]
	r.b = r.b[n:]
	return s
}

// uvarint reads an unsigned varint of at most limit bytes (ByteUtils.readUnsignedVarlong).
func (r *recordReader) uvarint(limit int) uint64 {
	var v uint64
	for i := range min(limit, len(r.b)) {
		c := r.b[i]
		v |= uint64(c&0x7f) << (7 * i)
		if c < 0x80 {
			r.b = r.b[i+1:]
			return v
		}
	}
	r.fail()
	return 0
}

func (r *recordReader) varint() int32 {
	u := uint32(r.uvarint(5))
	return int32(u>>1) ^ -int32(u&1)
}

func (r *recordReader) varlong() int64 {
	u := r.uvarint(10)
	return int64(u>>1) ^ -int64(u&1)
}

// bytes reads a length and that many bytes. A length of -1 means null, and a lower one is an error.
func (r *recordReader) bytes() []byte {
	n := r.varint()
	if n == -1 {
		return nil
	}
	return r.take(int(n))
}

func (r *recordReader) header() (key, value []byte) {
	key = r.take(int(r.varint()))
	return key, r.bytes()
}

func varintSize(v int64) int {
	n := 1
	for u := uint64(v<<1 ^ v>>63); u >= 0x80; u >>= 7 {
		n++
	}
	return n
}
