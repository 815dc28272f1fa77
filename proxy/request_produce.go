package proxy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"
)

// maxAcksOffset limits how many bytes of a Produce are buffered to find its acks field. Before that field come a client id and a
// transactional id of at most 32 KiB each, and tagged fields.
const maxAcksOffset = 128 << 10

// produceHead holds the acks and timeout fields of a Produce request, which determine whether and when the broker responds.
type produceHead struct {
	acks    int16
	timeout time.Duration
}

// readProduceHead reads acks and the timeout from b, the first bytes of a Produce frame of length size. The two fields follow the client
// id, the tagged fields (flexible versions) and the transactional id (from v3). If need > 0, b is too short and must have that many bytes.
func readProduceHead(b []byte, size int, flexible bool, version int16) (head produceHead, need int, err error) {
	bad := func(what string) (produceHead, int, error) {
		return head, 0, fmt.Errorf("%w, version %d: %s", errBadProduce, version, what)
	}
	at := minRequest
	// has reports whether b has n more bytes, and sets need if not.
	has := func(n int) bool {
		if at+n > len(b) {
			need = at + n
			return false
		}
		return true
	}
	short := func() (produceHead, int, error) {
		if need > size || need > maxAcksOffset {
			return bad("header longer than the frame")
		}
		return head, need, nil
	}
	// shortLen reads a string's length, which is -1 for null.
	shortLen := func() (n int, ok bool) {
		if !has(2) {
			return 0, false
		}
		n = int(int16(binary.BigEndian.Uint16(b[at:])))
		at += 2
		return n, true
	}
	uvarint := func() (v uint64, ok bool) {
		for shift := 0; shift < 35; shift += 7 {
			if !has(1) {
				return 0, false
			}
			c := b[at]
			at++
			v |= uint64(c&0x7f) << shift
			if c < 0x80 {
				return v, true
			}
		}
		return maxAcksOffset, true // The varint is too long. This value makes the caller's bounds check fail.
	}

	n, ok := shortLen()
	if !ok {
		return short()
	}
	if n < -1 {
		return bad("negative length of the client id")
	}
	at += max(n, 0)
	if flexible {
		tags, ok := uvarint()
		for ; ok && tags > 0 && at < maxAcksOffset; tags-- {
			_, ok = uvarint()
			if !ok {
				break
			}
			var l uint64
			l, ok = uvarint()
			if ok {
				at += int(min(l, maxAcksOffset))
			}
		}
		if !ok {
			return short()
		}
	}
	if version >= 3 {
		if flexible {
			l, ok := uvarint()
			if !ok {
				return short()
			}
			at += int(min(max(l, 1)-1, maxAcksOffset))
		} else {
			n, ok := shortLen()
			if !ok {
				return short()
			}
			if n < -1 {
				return bad("negative length of the transactional id")
			}
			at += max(n, 0)
		}
	}
	// A frame that ends in the middle of its timeout field is passed on, and the broker refuses it.
	withTimeout := at+2+4 <= size
	if withTimeout && !has(2+4) { // acks and the timeout
		return short()
	}
	if !has(2) { // acks alone
		return short()
	}
	head.acks = int16(binary.BigEndian.Uint16(b[at:]))
	if withTimeout {
		head.timeout = time.Duration(int32(binary.BigEndian.Uint32(b[at+2:]))) * time.Millisecond
	}
	return head, 0, nil
}

var errBadProduce = errors.New("a Produce request can't be read")
