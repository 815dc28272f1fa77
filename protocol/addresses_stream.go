package protocol

import (
	"errors"
	"fmt"
)

// ErrTailTooLong means that the bytes after a response's topics are too many for any real list of node endpoints.
var ErrTailTooLong = errors.New("tail of the answer is longer than 1 MiB")

const maxTail = 1 << 20

// TailRewriter rewrites the broker addresses in a Fetch or ShareFetch response while the response streams through the proxy. Such a
// response may have 50 MB, and its node endpoints (KIP-951) come last. The rewriter reads only lengths, and passes the bytes before the
// endpoints through in chunks of any size. It buffers only the rest, called the tail, which is one byte if no partition has moved.
//
// The tail must keep its length, because the frame's size has already been sent. If the rewritten tail is shorter, it is padded with an
// unknown tagged field, which all readers skip. If it is longer, the rewriter first drops the racks and then endpoints, starting with the
// last. That is safe, because clients refresh their metadata if an endpoint is missing.
type TailRewriter struct {
	skim      skimmer
	f         AddressFunc
	tagged    bool
	inTail    bool
	remaining int // bytes of the body not fed yet
	tail      []byte
}

// NewTailRewriter returns a rewriter for a body of bodyLen bytes, not counting the response header. ok is false if responses of this key
// and version don't end with addresses, and so need no rewriter.
func NewTailRewriter(key, version int16, bodyLen int, f AddressFunc) (t *TailRewriter, ok bool) {
	shape, tagged := endpointShape(key, version)
	if shape == nil {
		return nil, false
	}
	t = &TailRewriter{f: f, tagged: tagged, remaining: bodyLen}
	t.skim.start(shape)
	return t, true
}

// Feed processes the body's next chunk, which must not reach beyond the body. The caller sends chunk[:pass] unchanged and then tail, which
// is nil until the last chunk. The bytes sent add up to the body's length. After an error the caller must send nothing beyond chunk[:pass],
// and must close the connection.
func (t *TailRewriter) Feed(chunk []byte) (pass int, tail []byte, err error) {
	if len(chunk) > t.remaining {
		return 0, nil, fmt.Errorf("fed %d bytes, the body has %d left: %w", len(chunk), t.remaining, ErrTrailing)
	}
	t.remaining -= len(chunk)
	if !t.inTail {
		pass, t.inTail, err = t.skim.feed(chunk)
		if err != nil {
			return 0, nil, err
		}
		if t.skim.skip > uint64(t.remaining) {
			// The length of the field that is being skipped exceeds what is left of the body, so the response is garbled.
			return 0, nil, ErrShort
		}
		if !t.inTail && t.remaining == 0 {
			// The body has ended in the middle of its topics, before the place of the node endpoints.
			return 0, nil, ErrShort
		}
		if !t.inTail {
			return pass, nil, nil
		}
		if left := len(chunk) - pass + t.remaining; left > maxTail {
			return 0, nil, fmt.Errorf("%w: %d bytes", ErrTailTooLong, left)
		}
	}
	t.tail = append(t.tail, chunk[pass:]...)
	if t.remaining > 0 {
		return pass, nil, nil
	}
	tail, err = fitTail(t.tail, t.tagged, t.f)
	return pass, tail, err
}

// fitTail replaces the brokers' addresses in b, which is the end of a response. The result has the same length as b.
func fitTail(b []byte, tagged bool, f AddressFunc) ([]byte, error) {
	t, err := parseTail(b, tagged)
	if err != nil {
		return nil, err
	}
	if !t.mapWith(f) {
		return b, nil
	}
	for racks := true; ; {
		if out, ok := t.padTo(len(b)); ok {
			return out, nil
		}
		switch {
		case racks:
			racks = false
			for i := range t.endpoints {
				t.endpoints[i].rack = nil
			}
		case len(t.endpoints) > 0:
			t.endpoints = t.endpoints[:len(t.endpoints)-1]
		default:
			// This can't happen. Dropping an endpoint frees at least 11 bytes, and padTo can fill any gap of that size with a tagged field.
			return nil, fmt.Errorf("no room for a tail of %d bytes: %w", len(b), ErrShort)
		}
	}
}

// padTo encodes t in exactly want bytes, by adding a tagged field as padding. It returns false if t is too long. It also returns false if t
// is one byte short, because no tagged field is that small.
func (t responseTail) padTo(want int) ([]byte, bool) {
	out := t.appendTo(make([]byte, 0, want))
	if len(out) == want {
		return out, true
	}
	// The padding field can't have every size, because its length is a varint. A second tag number, whose encoding is longer, covers the
	// missing sizes. The protocol requires tag numbers to rise.
	narrow := max(t.last+1, 100)
	for _, tag := range []uint32{narrow, 1 << (7 * uvarintLen(narrow))} {
		if tag <= t.last {
			continue // the padding field's tag must be the highest
		}
		pad := t
		n := want - len(out) - uvarintLen(tag)
		if t.tagCount()+1 == 1<<7 {
			n-- // the count of fields gets a second byte
		}
		n -= uvarintLen(uint32(max(n-1, 0)))
		if n < 0 {
			continue
		}
		pad.after = Tags{Count: t.after.Count + 1, Raw: append([]byte(nil), t.after.Raw...)}
		pad.after.Raw = appendUvarint(pad.after.Raw, tag)
		pad.after.Raw = appendUvarint(pad.after.Raw, uint32(n))
		pad.after.Raw = append(pad.after.Raw, make([]byte, n)...)
		if p := pad.appendTo(make([]byte, 0, want)); len(p) == want {
			return p, true
		}
	}
	return nil, false
}

func (t responseTail) tagCount() int {
	n := t.before.Count + t.after.Count
	if t.tagged && t.found {
		n++
	}
	return n
}
