// Package store reads the files in which Kafka's users keep certificates and keys, and finds in them what Kafka's Java
// classes find. A file's content tells its kind: PEM (pem.go), JKS or JCEKS (jks.go), or PKCS12 (pkcs12.go and ber.go).
// pbe.go and rc2.go decrypt.
//
// Go's libraries for PKCS12 don't tell a trusted entry from a link of a key's chain, and that difference decides who may
// connect.
package store

import (
	"bytes"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
)

// ErrPassword says that something is encrypted with a password that was not given.
var ErrPassword = errors.New("no password opens it: put its password into a file, on a line of its own, and name that in tls.password_file")

// ErrNoEntry marks a file that holds no authority, although it is neither damaged nor of another kind.
var ErrNoEntry = errors.New("it is empty")

var errDamaged = errors.New("it is damaged, or is no PEM, JKS or PKCS12 file")

// Passwords returns the lines of a password file. The empty password comes last, because a store may have none.
func Passwords(file []byte) []string {
	var out []string
	for line := range strings.Lines(string(textfile.UTF8(file))) {
		line = strings.TrimRight(line, "\r\n")
		out = append(out, line, strings.TrimSpace(line))
	}
	return slices.Compact(append(out, ""))
}

// content is what a file holds. Certificates are in DER.
type content struct {
	text    bool // it is no store
	trusted [][]byte
	chains  [][][]byte                      // each begins with the certificate of a key
	keys    []func() (crypto.Signer, error) // they decrypt, which the authorities don't need
	// intact checks the checksum, which takes the store's password. It is nil if there is nothing left to check.
	intact func() error
}

func read(file []byte, passwords []string) (content, error) {
	switch {
	case blank(file):
		return content{}, ErrNoEntry
	case bytes.HasPrefix(file, []byte(jksMagic)), bytes.HasPrefix(file, []byte(jceksMagic)):
		return readJKS(file, passwords)
	case beginsAsASN1(file):
		// A binary file of this kind is either a single certificate in DER or a PKCS12 store.
		if _, err := x509.ParseCertificate(file); err == nil {
			return content{trusted: [][]byte{file}, chains: [][][]byte{{file}}}, nil
		}
		return readPKCS12(file, passwords)
	}
	return readPEM(file, passwords), nil
}

// beginsAsASN1 reports whether a file begins as an ASN.1 sequence does, and as no text does.
func beginsAsASN1(file []byte) bool {
	if len(file) <= 2 || file[0] != 0x30 {
		// The file is too short, or doesn't begin with 0x30, the tag of a sequence.
		return false
	}
	// A text that begins with the digit 0 has that byte too. A sequence goes on with a long or open length (0x80 and above), or
	// with a short length and then an integer.
	return file[1] >= 0x80 || file[2] == asn1.TagInteger
}

// Authorities returns whom Java trusts if the file is its truststore: the trusted entries and each key's own
// certificate, but never the issuers in a key's chain.
//
// As in Java, what is not encrypted needs no password. The checksum would keep no forger out, who could put PEM in the
// store's place.
func Authorities(file []byte, passwords []string) ([]*x509.Certificate, error) {
	c, err := read(file, passwords)
	if err != nil {
		return nil, err
	}
	for _, chain := range c.chains {
		c.trusted = append(c.trusted, chain[0])
	}
	var out []*x509.Certificate
	for _, der := range c.trusted {
		// A copy of Java's own cacerts has a few old certificates that Go can't read. They must not spoil the others.
		cert, bad := x509.ParseCertificate(der)
		if bad != nil {
			err = bad
		} else if !slices.ContainsFunc(out, cert.Equal) {
			out = append(out, cert)
		}
	}
	switch {
	case len(out) > 0:
		return out, nil
	case err != nil:
		return nil, fmt.Errorf("none of its certificates can be read: %w", err)
	case !c.text:
		return nil, fmt.Errorf("%w of trusted entries: add the authority with keytool -importcert, or name its PEM file", ErrNoEntry)
	}
	return nil, errors.New("it holds no PEM certificate, and is no store with a trusted entry: " +
		"add the authority with keytool -importcert, or name its PEM file")
}

// Chains returns the chains of a file's keys, or of a PEM file the one chain that it is.
func Chains(file []byte, passwords []string) ([][][]byte, error) {
	c, err := checked(file, passwords)
	if err == nil && len(c.chains) == 0 {
		err = errors.New("it holds no PEM certificate, and is no store with a key: name the keystore, not the truststore")
	}
	return c.chains, err
}

// Pairs returns each key of a file with its chain. Like Java, it refuses a store of which one key stays locked.
func Pairs(chains [][][]byte, file []byte, passwords []string) ([]tls.Certificate, error) {
	c, err := checked(file, passwords)
	if err != nil {
		return nil, err
	}
	if len(c.keys) == 0 {
		return nil, errors.New("it holds no private key")
	}
	var out []tls.Certificate
	why := errors.New("its private key does not match the certificate, which must be the first one of its file")
	for _, open := range c.keys {
		key, err := open()
		if errors.Is(err, ErrPassword) {
			return nil, err
		} else if err != nil {
			why = err
			continue
		}
		for _, chain := range chains {
			if leaf, err := x509.ParseCertificate(chain[0]); err != nil {
				why = fmt.Errorf("the key's certificate can't be read: %w", err)
			} else if belongs(key, leaf) {
				out = append(out, tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf})
			}
		}
	}
	if len(out) == 0 {
		return nil, why
	}
	return out, nil
}

func checked(file []byte, passwords []string) (content, error) {
	c, err := read(file, passwords)
	if err == nil && c.intact != nil {
		err = c.intact()
	}
	return c, err
}

func belongs(key crypto.Signer, cert *x509.Certificate) bool {
	public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
	return ok && public.Equal(cert.PublicKey)
}

// parseKey reads a key that is not encrypted, in PKCS #8 or in one of OpenSSL's older forms.
func parseKey(der []byte) (crypto.Signer, error) {
	key, err := x509.ParsePKCS8PrivateKey(der)
	if signer, ok := key.(crypto.Signer); ok && err == nil {
		return signer, nil
	}
	if key, err := x509.ParsePKCS1PrivateKey(der); err == nil {
		return key, nil
	}
	if key, err := x509.ParseECPrivateKey(der); err == nil {
		return key, nil
	}
	return nil, errors.New("its key is damaged, or is none of RSA, ECDSA and Ed25519 (older keytools make DSA keys): " +
		"make a new one with keytool -genkeypair -keyalg RSA")
}

// unlocked returns the key that one of the passwords decrypts.
func unlocked(passwords []string, decrypt func(password string) ([]byte, error)) (crypto.Signer, error) {
	der, err := opened(passwords, decrypt)
	if errors.Is(err, ErrPassword) {
		return nil, fmt.Errorf("its key is encrypted, and %w", err)
	} else if err != nil {
		return nil, err
	}
	return parseKey(der)
}

// opened returns the ASN.1 sequence that one of the passwords decrypts. Now and then a wrong password yields a valid
// padding, so the sequence must be whole too.
func opened(passwords []string, decrypt func(password string) ([]byte, error)) ([]byte, error) {
	for _, p := range passwords {
		plain, err := decrypt(p)
		if err != nil && !errors.Is(err, ErrPassword) {
			return nil, err
		}
		if der, ok := definite(plain); err == nil && ok && der[0] == 0x30 {
			return der, nil
		}
	}
	return nil, ErrPassword
}
