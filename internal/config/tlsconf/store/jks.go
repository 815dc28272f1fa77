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

// These are the first bytes of a JKS and of a JCEKS keystore. The two formats differ in how they encrypt a key, and JCEKS may also hold
// secret keys.
const (
	jksMagic   = "\xfe\xed\xfe\xed"
	jceksMagic = "\xce\xce\xce\xce"
)

// These are the kinds of entry in a JKS or JCEKS keystore.
const (
	jksKey = 1 + iota
	jksTrusted
	jksSecret
)

// jksReader reads the binary fields of a Java keystore file (JKS or JCEKS) one after the other. After the first error, all reads return
// zero values.
type jksReader struct {
	rest   cryptobyte.String
	failed bool
}

func (r *jksReader) number() (n uint32) {
	r.failed = r.failed || !r.rest.ReadUint32(&n)
	return n
}

func (r *jksReader) bytes(n int) (b []byte) {
	r.failed = r.failed || !r.rest.ReadBytes(&b, n)
	return b
}

func (r *jksReader) skipText() {
	r.failed = r.failed || !r.rest.ReadUint16LengthPrefixed(new(cryptobyte.String))
}

func (r *jksReader) certificate(version uint32) []byte {
	if version > 1 {
		r.skipText() // the certificate's type, which is X.509
	}
	return r.bytes(int(r.number()))
}

func readJKS(file []byte, passwords []string) (c parsedFile, _ error) {
	r := &jksReader{rest: file[len(jksMagic):]}
	version := r.number()
	for n := r.number(); n > 0 && !r.failed; n-- {
		kind := r.number()
		r.skipText() // the alias
		r.bytes(8)   // the date
		switch kind {
		case jksKey:
			locked := r.bytes(int(r.number()))
			c.keys = append(c.keys, func() (crypto.Signer, error) { return decryptPKCS8Key(locked, passwords) })
			var chain [][]byte
			for n := r.number(); n > 0 && !r.failed; n-- {
				chain = append(chain, r.certificate(version))
			}
			if len(chain) > 0 {
				c.chains = append(c.chains, chain)
			}
		case jksTrusted:
			c.trusted = append(c.trusted, r.certificate(version))
		case jksSecret: // The entry is a serialised Java object. It can't be skipped, because only Java can find its end.
			return c, errors.New("it is a JCEKS store with a secret key: convert it with keytool -importkeystore -deststoretype PKCS12")
		default:
			r.failed = true
		}
	}
	signed := file[:len(file)-len(r.rest)]
	checksum := r.bytes(sha1.Size)
	if r.failed {
		return c, errDamaged
	}
	c.verifyChecksum = func() error {
		if !slices.ContainsFunc(passwords, func(p string) bool {
			return bytes.Equal(checksum, digest(sha1.New, utf16BE(p), []byte("Mighty Aphrodite"), signed))
		}) {
			return fmt.Errorf("the store is damaged, or %w", ErrPassword)
		}
		return nil
	}
	return c, nil
}

// decryptJKS decrypts a private key from a JKS keystore. The data consists of a salt, the key XORed with a stream of SHA-1 digests, and a
// checksum.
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
