package store

import (
	"bytes"
	"crypto"
	"crypto/sha1"
	"crypto/subtle"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/crypto/cryptobyte"
)

// The two formats differ in how they encrypt a key, and JCEKS may also hold secret keys.
const (
	jksMagic   = "\xfe\xed\xfe\xed"
	jceksMagic = "\xce\xce\xce\xce"
)

// The kinds of entry.
const (
	jksKey = 1 + iota
	jksTrusted
	jksSecret
)

// jksReader reads until the first error, after which it returns zeros.
type jksReader struct {
	rest cryptobyte.String
	bad  bool
}

func (r *jksReader) number() (n uint32) {
	r.bad = r.bad || !r.rest.ReadUint32(&n)
	return n
}

func (r *jksReader) take(n int) (b []byte) {
	r.bad = r.bad || !r.rest.ReadBytes(&b, n)
	return b
}

func (r *jksReader) skipText() {
	r.bad = r.bad || !r.rest.ReadUint16LengthPrefixed(new(cryptobyte.String))
}

func (r *jksReader) certificate(version uint32) []byte {
	if version > 1 {
		r.skipText() // its type, which is X.509
	}
	return r.take(int(r.number()))
}

func readJKS(file []byte, passwords []string) (c content, _ error) {
	r := &jksReader{rest: file[len(jksMagic):]}
	version := r.number()
	for n := r.number(); n > 0 && !r.bad; n-- {
		kind := r.number()
		r.skipText() // the alias
		r.take(8)    // the date
		switch kind {
		case jksKey:
			locked := r.take(int(r.number()))
			c.keys = append(c.keys, func() (crypto.Signer, error) { return encryptedKey(locked, passwords) })
			var chain [][]byte
			for n := r.number(); n > 0 && !r.bad; n-- {
				chain = append(chain, r.certificate(version))
			}
			if len(chain) > 0 {
				c.chains = append(c.chains, chain)
			}
		case jksTrusted:
			c.trusted = append(c.trusted, r.certificate(version))
		case jksSecret: // a serialised Java object, whose end only Java finds
			return c, errors.New("it is a JCEKS store with a secret key: convert it with keytool -importkeystore -deststoretype PKCS12")
		default:
			r.bad = true
		}
	}
	signed := file[:len(file)-len(r.rest)]
	checksum := r.take(sha1.Size)
	if r.bad {
		return c, errDamaged
	}
	c.intact = func() error {
		if !slices.ContainsFunc(passwords, func(p string) bool {
			return bytes.Equal(checksum, digest(sha1.New, utf16BE(p), []byte("Mighty Aphrodite"), signed))
		}) {
			return fmt.Errorf("the store is damaged, or %w", ErrPassword)
		}
		return nil
	}
	return c, nil
}

// decryptJKS undoes the encryption of JKS. The data is a salt, the key under a stream of digests, and a checksum.
func decryptJKS(data []byte, password string) ([]byte, error) {
	if len(data) < 2*sha1.Size {
		return nil, errDamaged
	}
	secret := utf16BE(password)
	stream := data[:sha1.Size]
	end := len(data) - sha1.Size
	plain := slices.Clone(data[sha1.Size:end])
	for part := range slices.Chunk(plain, sha1.Size) {
		stream = digest(sha1.New, secret, stream)
		subtle.XORBytes(part, part, stream)
	}
	if !bytes.Equal(data[end:], digest(sha1.New, secret, plain)) {
		return nil, ErrPassword
	}
	return plain, nil
}
