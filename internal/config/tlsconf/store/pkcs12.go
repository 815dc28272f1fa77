package store

import (
	"bytes"
	"crypto"
	"crypto/hmac"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"slices"
)

// These are the object identifiers in a PKCS12 file. They and the structures below follow RFC 7292.
const (
	oidData          = "1.2.840.113549.1.7.1"
	oidEncryptedData = "1.2.840.113549.1.7.6"
	oidPlainKeyBag   = "1.2.840.113549.1.12.10.1.1"
	oidLockedKeyBag  = "1.2.840.113549.1.12.10.1.2"
	oidCertBag       = "1.2.840.113549.1.12.10.1.3"
	oidAlias         = "1.2.840.113549.1.9.20"
	oidKeyID         = "1.2.840.113549.1.9.21"
	oidPBMAC1        = "1.2.840.113549.1.5.14"        // RFC 9579
	oidTrusted       = "2.16.840.1.113894.746875.1.1" // the attribute with which Java marks a trusted entry
)

// typedValue is an ASN.1 value in a PKCS12 keystore, together with the object identifier of its type. It is used to decode the keystore's
// sections, the entries ("bags") in a section, and the certificate in an entry.
type typedValue struct {
	Type       asn1.ObjectIdentifier
	Value      asn1.RawValue `asn1:"tag:0,explicit"`
	Attributes []struct {
		Type   asn1.ObjectIdentifier
		Values asn1.RawValue
	} `asn1:"set,optional"`
}

// attribute returns the encoded values of an attribute, or nil.
func (t typedValue) attribute(oid string) []byte {
	for _, a := range t.Attributes {
		if a.Type.String() == oid {
			return a.Values.FullBytes
		}
	}
	return nil
}

// macData is the checksum of a PKCS12 keystore (MacData in RFC 7292), with the parameters for deriving its key from the store's password.
// It is used to detect a damaged file or a wrong password.
type macData struct {
	MAC struct {
		Algorithm pkix.AlgorithmIdentifier
		Sum       []byte
	}
	Salt       []byte
	Iterations int `asn1:"optional,default:1"`
}

func readPKCS12(file []byte, passwords []string) (parsedFile, error) {
	var pfx struct {
		Version int
		Safe    typedValue
		MAC     macData `asn1:"optional"`
	}
	var signed []byte
	var parts, bags []typedValue
	if unmarshal(file, &pfx) != nil || pfx.Safe.Type.String() != oidData {
		// The file is not in the PKCS12 format, or its content has a type other than "data". Only that type is supported.
		return parsedFile{}, errDamaged
	}
	if unmarshal(pfx.Safe.Value.Bytes, &signed) != nil || unmarshal(signed, &parts) != nil {
		// The content must be an octet string. The checksum covers that string, and the string contains the list of the store's parts.
		return parsedFile{}, errDamaged
	}
	verifyChecksum := func() error { return pfx.MAC.check(signed, passwords) }
	// If certificates are encrypted, the store's password is needed anyway, so the checksum is checked at once.
	if slices.ContainsFunc(parts, func(p typedValue) bool { return p.Type.String() == oidEncryptedData }) {
		if err := verifyChecksum(); err != nil {
			return parsedFile{}, err
		}
		verifyChecksum = nil
	}
	for _, part := range parts {
		more, err := bagsIn(part, passwords)
		if err != nil {
			return parsedFile{}, err
		}
		bags = append(bags, more...)
	}
	c, err := classifyBags(bags, passwords)
	c.verifyChecksum = verifyChecksum
	return c, err
}

func (m macData) check(signed []byte, passwords []string) error {
	if m.MAC.Algorithm.Algorithm == nil {
		return nil
	}
	for _, p := range passwords {
		for _, secret := range pkcs12Secrets(p) {
			sum, err := m.sum(signed, p, secret)
			if err != nil || hmac.Equal(sum, m.MAC.Sum) {
				return err
			}
		}
	}
	return fmt.Errorf("the store is damaged, or %w", ErrPassword)
}

func (m macData) sum(signed []byte, password string, secret []byte) ([]byte, error) {
	algorithm := m.MAC.Algorithm
	derive := func(h hasher) ([]byte, error) {
		return pkcs12Key(h, secret, m.Salt, m.Iterations, forMAC, h().Size())
	}
	if algorithm.Algorithm.String() == oidPBMAC1 {
		var s schemeParams
		if err := unmarshal(algorithm.Parameters.FullBytes, &s); err != nil {
			return nil, err
		}
		algorithm = s.Use
		derive = func(hasher) ([]byte, error) { return s.key(password, 0) }
	}
	h, err := hashOf(algorithm)
	if err != nil {
		return nil, err
	}
	key, err := derive(h)
	mac := hmac.New(h, key)
	mac.Write(signed)
	return mac.Sum(nil), err
}

func bagsIn(part typedValue, passwords []string) (bags []typedValue, err error) {
	var plain []byte
	switch part.Type.String() {
	case oidData:
		err = unmarshal(part.Value.Bytes, &plain)
	case oidEncryptedData:
		var e struct {
			Version int
			Content struct {
				Type      asn1.ObjectIdentifier
				Algorithm pkix.AlgorithmIdentifier
				Data      asn1.RawValue
			}
		}
		if err := unmarshal(part.Value.Bytes, &e); err != nil {
			return nil, err
		}
		var data []byte
		data, err = octets(e.Content.Data)
		if err == nil {
			plain, err = tryPasswords(passwords, func(p string) ([]byte, error) { return decrypt(e.Content.Algorithm, data, p) })
		}
	default:
		err = unknownAlgorithm(part.Type)
	}
	if err == nil {
		err = unmarshal(plain, &bags)
	}
	return bags, err
}

// certBag is a certificate entry of a PKCS12 keystore: the parsed certificate, and the entry's attributes, which link the certificate to a
// private key or mark it as trusted.
type certBag struct {
	typedValue
	*x509.Certificate // If Go can't parse the certificate, only its field Raw is set.
}

// classifyBags sorts the entries ("bags") of a PKCS12 store into trusted certificates, keys and the keys' chains. The order of the bags is
// ignored. A key is matched to its certificate by an attribute, and the rest of the chain is found by the issuers' names.
func classifyBags(bags []typedValue, passwords []string) (c parsedFile, _ error) {
	var certs []certBag
	for _, bag := range bags {
		if bag.Type.String() != oidCertBag {
			continue
		}
		var inner typedValue
		var der []byte
		if unmarshal(bag.Value.Bytes, &inner) != nil || unmarshal(inner.Value.Bytes, &der) != nil {
			return c, errDamaged
		}
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			cert = &x509.Certificate{Raw: der}
		}
		certs = append(certs, certBag{bag, cert})
		if bag.attribute(oidTrusted) != nil {
			c.trusted = append(c.trusted, der)
		}
	}
	for _, bag := range bags {
		var open func() (crypto.Signer, error)
		switch bag.Type.String() {
		case oidPlainKeyBag:
			open = func() (crypto.Signer, error) { return parseKey(bag.Value.Bytes) }
		case oidLockedKeyBag:
			open = func() (crypto.Signer, error) { return decryptPKCS8Key(bag.Value.Bytes, passwords) }
		default:
			continue
		}
		c.keys = append(c.keys, open)
		if i := certificateOf(bag, open, certs); i >= 0 {
			c.chains = append(c.chains, chainFrom(certs[i].Certificate, certs))
		}
	}
	return c, nil
}

// certificateOf returns the index in certs of the certificate that belongs to a private key, or -1.
func certificateOf(key typedValue, open func() (crypto.Signer, error), certs []certBag) int {
	for _, oids := range [][]string{{oidKeyID, oidAlias}, {oidKeyID}, {oidAlias}} {
		if i := slices.IndexFunc(certs, func(c certBag) bool {
			return !slices.ContainsFunc(oids, func(oid string) bool {
				return key.attribute(oid) == nil || !bytes.Equal(key.attribute(oid), c.attribute(oid))
			})
		}); i >= 0 {
			return i
		}
	}
	private, err := open()
	return slices.IndexFunc(certs, func(c certBag) bool { return err == nil && keyMatches(private, c.Certificate) })
}

func chainFrom(cert *x509.Certificate, certs []certBag) (chain [][]byte) {
	for {
		chain = append(chain, cert.Raw)
		next := slices.IndexFunc(certs, func(c certBag) bool {
			// The key ids are compared too, because a certificate authority keeps its name when it is renewed with a new key.
			otherKey := len(cert.AuthorityKeyId) > 0 && len(c.SubjectKeyId) > 0 && !bytes.Equal(cert.AuthorityKeyId, c.SubjectKeyId)
			return bytes.Equal(c.RawSubject, cert.RawIssuer) && !otherKey && !slices.ContainsFunc(chain, func(der []byte) bool {
				return bytes.Equal(der, c.Raw)
			})
		})
		if next < 0 || bytes.Equal(cert.RawSubject, cert.RawIssuer) {
			return chain
		}
		cert = certs[next].Certificate
	}
}
