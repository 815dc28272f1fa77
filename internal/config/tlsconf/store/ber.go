package store

import (
	"bytes"
	"encoding/asn1"

	"golang.org/x/crypto/cryptobyte"
	casn1 "golang.org/x/crypto/cryptobyte/asn1"
)

// Bouncy Castle and NSS write PKCS12 files in BER, with indefinite lengths and with strings that are split into pieces. encoding/asn1 reads
// only DER, so this file converts BER to DER.

const (
	constructed      = 0x20
	indefiniteLength = 0x80
	maxDepth         = 32
)

// berToDER converts exactly one BER value to a form that encoding/asn1 can read: all lengths become definite, and the pieces of octet
// strings are joined.
func berToDER(ber []byte) (der []byte, ok bool) {
	in := cryptobyte.String(ber)
	tag, body, ok := berValue(&in, 0)
	if !ok || !in.Empty() {
		return nil, false
	}
	return encodeDER(tag, body), true
}

func encodeDER(tag byte, body []byte) []byte {
	var b cryptobyte.Builder
	b.AddASN1(casn1.Tag(tag), func(b *cryptobyte.Builder) { b.AddBytes(body) })
	return b.BytesOrPanic() // This could panic only for a tag of several bytes, and berValue rejects such tags.
}

func berValue(in *cryptobyte.String, depth int) (tag byte, body []byte, ok bool) {
	var size byte
	if depth > maxDepth {
		// The limit keeps a damaged file from making this function recurse without bound.
		return 0, nil, false
	}
	if !in.ReadUint8(&tag) || tag&0x1f == 0x1f {
		// The tag is missing, or its five low bits show that it continues in further bytes, which this reader doesn't support.
		return 0, nil, false
	}
	if !in.ReadUint8(&size) {
		return 0, nil, false
	}
	parts := in
	more := func() bool { return !bytes.HasPrefix(*in, []byte{0, 0}) }
	if size != indefiniteLength {
		whole, ok := berBody(in, size)
		if !ok || tag&constructed == 0 {
			return tag, whole, ok
		}
		parts = &whole
		more = func() bool { return !whole.Empty() }
	} else if tag&constructed == 0 {
		return 0, nil, false
	}
	pieces := tag == constructed|asn1.TagOctetString
	for more() {
		t, b, ok := berValue(parts, depth+1)
		if !ok {
			return 0, nil, false
		}
		if !pieces {
			b = encodeDER(t, b)
		}
		body = append(body, b...)
	}
	if pieces {
		tag = asn1.TagOctetString
	}
	return tag, body, size != indefiniteLength || in.Skip(2)
}

// berBody reads the rest of a value's length, and then the value's content. The argument size is the first byte of the length, which the
// caller has already read.
func berBody(in *cryptobyte.String, size byte) (body cryptobyte.String, ok bool) {
	n := int(size)
	if size > indefiniteLength {
		var digits []byte
		if size > indefiniteLength+4 || !in.ReadBytes(&digits, n-indefiniteLength) {
			return nil, false
		}
		n = 0
		for _, d := range digits {
			n = n<<8 | int(d)
		}
	}
	ok = in.ReadBytes((*[]byte)(&body), n)
	return body, ok
}

// unmarshal is like asn1.Unmarshal, but for exactly one value in BER. It returns errDamaged for any error.
func unmarshal(ber []byte, into any) error {
	der, ok := berToDER(ber)
	if !ok {
		return errDamaged
	}
	if _, err := asn1.Unmarshal(der, into); err != nil {
		return errDamaged
	}
	return nil
}

// octets returns the content of an implicitly tagged octet string, and joins its pieces. berToDER can't join them, because the tag doesn't
// show that the value is an octet string.
func octets(v asn1.RawValue) (out []byte, err error) {
	if !v.IsCompound {
		return v.Bytes, nil
	}
	err = unmarshal(encodeDER(constructed|asn1.TagOctetString, v.Bytes), &out)
	return out, err
}
