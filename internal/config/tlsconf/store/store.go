// Package store reads the files in which Kafka's users keep certificates and keys, and extracts the same entries as Kafka's Java classes
// do. It detects a file's format from the content: PEM (pem.go), JKS or JCEKS (jks.go), or PKCS12 (pkcs12.go and ber.go). pbe.go and rc2.go
// do the decryption.
//
// Go's libraries for PKCS12 are not used, because they don't distinguish a trusted certificate from a certificate in a key's chain. That
// difference decides which peers may connect.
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

// ErrPassword means that none of the given passwords decrypts a key or a keystore.
var ErrPassword = errors.New("no password opens it: put its password into a file, on a line of its own, and name that in tls.password_file")

// ErrNoEntry means that a file contains no certificate authority, although the file is neither damaged nor in an unknown format.
var ErrNoEntry = errors.New("it is empty")

var errDamaged = errors.New("it is damaged, or is no PEM, JKS or PKCS12 file")

// Passwords returns the passwords to try, from a file with one password on each line. Each line is tried with and without its surrounding
// white space. The empty password is tried last, because a store may have no password.
func Passwords(file []byte) []string {
	var out []string
	for line := range strings.Lines(string(textfile.UTF8(file))) {
		line = strings.TrimRight(line, "\r\n")
		out = append(out, line, strings.TrimSpace(line))
	}
	return slices.Compact(append(out, ""))
}

// parsedFile holds the trusted certificates, the certificate chains and the private keys that were found in one PEM file or keystore. The
// certificates are in DER.
type parsedFile struct {
	isText  bool // the file was read as PEM text, not as a keystore
	trusted [][]byte
	chains  [][][]byte // each chain begins with its leaf certificate, followed by the issuers
	// Each function in keys decrypts one private key. Decryption is deferred, because loading certificate authorities needs no keys.
	keys []func() (crypto.Signer, error)
	// verifyChecksum checks the keystore's checksum, which needs the store's password. It is nil if the file's format has no checksum, or
	// if the checksum was already checked while the file was parsed.
	verifyChecksum func() error
}

func read(file []byte, passwords []string) (parsedFile, error) {
	switch {
	case isBlank(file):
		return parsedFile{}, ErrNoEntry
	case bytes.HasPrefix(file, []byte(jksMagic)), bytes.HasPrefix(file, []byte(jceksMagic)):
		return readJKS(file, passwords)
	case beginsAsASN1(file):
		// A binary file of this kind is either a single certificate in DER or a PKCS12 store.
		if _, err := x509.ParseCertificate(file); err == nil {
			return parsedFile{trusted: [][]byte{file}, chains: [][][]byte{{file}}}, nil
		}
		return readPKCS12(file, passwords)
	}
	return readPEM(file, passwords), nil
}

// beginsAsASN1 reports whether a file begins with an ASN.1 sequence, in a way that rules out a text file.
func beginsAsASN1(file []byte) bool {
	if len(file) <= 2 || file[0] != 0x30 {
		// The file is too short, or doesn't begin with 0x30, the tag of a sequence.
		return false
	}
	// 0x30 is also the digit 0, with which a text may begin. In a sequence, the tag is followed by a long or indefinite length (0x80 and
	// above), or by a short length and then an integer.
	return file[1] >= 0x80 || file[2] == asn1.TagInteger
}

// Authorities returns the certificates that Java trusts if the file is its truststore. These are the trusted entries and each key's own
// certificate, but never the issuers in a key's chain.
//
// As in Java, entries that are not encrypted can be read without a password, and the store's checksum is then not verified. The checksum
// would not stop a forger, who could replace the whole store with a PEM file.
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
		// A certificate that can't be parsed is skipped, because Java's own cacerts has a few old certificates that Go can't parse.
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
	case !c.isText:
		return nil, fmt.Errorf("%w of trusted entries: add the authority with keytool -importcert, or name its PEM file", ErrNoEntry)
	}
	return nil, errors.New("it holds no PEM certificate, and is no store with a trusted entry: " +
		"add the authority with keytool -importcert, or name its PEM file")
}

// Chains returns the certificate chain of each key in a keystore. For a PEM file, it returns all certificates as one chain.
func Chains(file []byte, passwords []string) ([][][]byte, error) {
	c, err := readVerified(file, passwords)
	if err == nil && len(c.chains) == 0 {
		err = errors.New("it holds no PEM certificate, and is no store with a key: name the keystore, not the truststore")
	}
	return c.chains, err
}

// KeyPairs returns each private key in a file together with the key's certificate chain, which it finds in chains. Like Java, it rejects
// the whole store if one of the keys can't be decrypted with the passwords.
func KeyPairs(chains [][][]byte, file []byte, passwords []string) ([]tls.Certificate, error) {
	c, err := readVerified(file, passwords)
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
			} else if keyMatches(key, leaf) {
				out = append(out, tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf})
			}
		}
	}
	if len(out) == 0 {
		return nil, why
	}
	return out, nil
}

func readVerified(file []byte, passwords []string) (parsedFile, error) {
	c, err := read(file, passwords)
	if err == nil && c.verifyChecksum != nil {
		err = c.verifyChecksum()
	}
	return c, err
}

func keyMatches(key crypto.Signer, cert *x509.Certificate) bool {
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

// decryptKey decrypts a private key with the first password that works, and parses the key.
func decryptKey(passwords []string, decrypt func(password string) ([]byte, error)) (crypto.Signer, error) {
	der, err := tryPasswords(passwords, decrypt)
	if errors.Is(err, ErrPassword) {
		return nil, fmt.Errorf("its key is encrypted, and %w", err)
	} else if err != nil {
		return nil, err
	}
	return parseKey(der)
}

// tryPasswords calls decrypt with each password, and returns the first result that is a complete ASN.1 sequence. Checking the padding is
// not enough, because a wrong password sometimes yields a valid padding.
func tryPasswords(passwords []string, decrypt func(password string) ([]byte, error)) ([]byte, error) {
	for _, p := range passwords {
		plain, err := decrypt(p)
		if err != nil && !errors.Is(err, ErrPassword) {
			return nil, err
		}
		if der, ok := berToDER(plain); err == nil && ok && der[0] == 0x30 {
			return der, nil
		}
	}
	return nil, ErrPassword
}
