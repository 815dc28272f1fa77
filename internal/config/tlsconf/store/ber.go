package store

import (
	"bytes"
	"encoding/asn1"

	"golang.org/x/crypto/cryptobyte"
	casn1 "golang.org/x/crypto/cryptobyte/asn1"
)

// Bouncy Castle and NSS write PKCS12 in BER, with open lengths and with strings in pieces. encoding/asn1 reads only DER.

const (
	constructed = 0x20
	openLength  = 0x80
	maxDepth    = 32
)

// definite returns the one value that ber is, with plain lengths and whole octet strings.
func definite(ber []byte) (der []byte, ok bool) {
	in := cryptobyte.String(ber)
	tag, body, ok := berValue(&in, 0)
	if !ok || !in.Empty() {
		return nil, false
	}
	return encoded(tag, body), true
}

func encoded(tag byte, body []byte) []byte {
	var b cryptobyte.Builder
	b.AddASN1(casn1.Tag(tag), func(b *cryptobyte.Builder) { b.AddBytes(body) })
	return b.BytesOrPanic() // only a tag of several bytes fails, and berValue refuses that
}

func berValue(in *cryptobyte.String, depth int) (tag byte, body []byte, ok bool) {
	var size byte
	if depth > maxDepth {
		// The limit keeps a damaged file from making this function recurse without bound.
		return 0, nil, false
	}
	if !in.ReadUint8(&tag) || tag&0x1f == 0x1f {
		// The tag is missing, or its five low bits say that it goes on in further bytes, which this reader doesn't support.
		return 0, nil, false
	}
	if !in.ReadUint8(&size) {
		return 0, nil, false
	}
	parts := in
	more := func() bool { return !bytes.HasPrefix(*in, []byte{0, 0}) }
	if size != openLength {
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
			b = encoded(t, b)
		}
		body = append(body, b...)
	}
	if pieces {
		tag = asn1.TagOctetString
	}
	return tag, body, size != openLength || in.Skip(2)
}

// berBody reads a value whose length begins with the byte size.
func berBody(in *cryptobyte.String, size byte) (body cryptobyte.String, ok bool) {
	n := int(size)
	if size > openLength {
		var digits []byte
		if size > openLength+4 || !in.ReadBytes(&digits, n-openLength) {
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

// unmarshal reads one value in BER.
func unmarshal(ber []byte, into any) error {
	der, ok := definite(ber)
	if !ok {
		return errDamaged
	}
	if _, err := asn1.Unmarshal(der, into); err != nil {
		return errDamaged
	}
	return nil
}

// octets returns the content of an octet string with a tag of its own, which hides from definite that it is in pieces.
func octets(v asn1.RawValue) (out []byte, err error) {
	if !v.IsCompound {
		return v.Bytes, nil
	}
	err = unmarshal(encoded(constructed|asn1.TagOctetString, v.Bytes), &out)
	return out, err
}
