package store

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/aes"
	"crypto/cipher"
	"crypto/des"
	"crypto/md5"
	"crypto/pbkdf2"
	"crypto/rc4"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/binary"
	"fmt"
	"hash"
	"slices"
	"unicode/utf16"

	"golang.org/x/crypto/scrypt"
)

// This file implements password-based decryption. Most of the algorithms are weak. Lockstep uses them only to read files that users already
// have.

// maxIterations limits the time that deriving a key can take if a file is damaged. It is twice the limit that Java has.
const maxIterations = 10_000_000

// hasher is a constructor of a hash function, such as sha1.New.
type hasher = func() hash.Hash

func unknownAlgorithm(oid asn1.ObjectIdentifier) error {
	return fmt.Errorf("it uses the algorithm %s, which Lockstep doesn't have: "+
		"convert a store with keytool -importkeystore, or a key with openssl pkcs8 -topk8", oid)
}

// decryptPKCS8Key decrypts an EncryptedPrivateKeyInfo (RFC 5208). PEM, JKS and PKCS12 files all store encrypted private keys in this
// structure.
func decryptPKCS8Key(der []byte, passwords []string) (crypto.Signer, error) {
	var info struct {
		Algorithm pkix.AlgorithmIdentifier
		Data      []byte
	}
	if err := unmarshal(der, &info); err != nil {
		return nil, err
	}
	return decryptKey(passwords, func(p string) ([]byte, error) { return decrypt(info.Algorithm, info.Data, p) })
}

// blockCipher describes a cipher for decrypting a key or a keystore, by its constructor and its key size. The cipher is used in CBC mode. A
// nil constructor means the stream cipher RC4.
type blockCipher struct {
	create  func(key []byte) (cipher.Block, error)
	keySize int
}

func (c blockCipher) decrypt(key, iv, data []byte) ([]byte, error) {
	plain := make([]byte, len(data))
	if c.create == nil {
		stream, err := rc4.NewCipher(key)
		if err == nil {
			stream.XORKeyStream(plain, data)
		}
		return plain, err
	}
	block, err := c.create(key)
	if err != nil || len(iv) != block.BlockSize() {
		// The key or the initialisation vector doesn't fit the cipher. A vector of the wrong length would cause a panic below.
		return nil, errDamaged
	}
	if len(data) == 0 || len(data)%len(iv) != 0 {
		// Padded data consists of one or more whole blocks. Anything else would cause a panic below.
		return nil, errDamaged
	}
	cipher.NewCBCDecrypter(block, iv).CryptBlocks(plain, data)
	padding := int(plain[len(plain)-1])
	if padding == 0 || padding > len(iv) || !bytes.HasSuffix(plain, bytes.Repeat([]byte{byte(padding)}, padding)) {
		return nil, ErrPassword
	}
	return plain[:len(plain)-padding], nil
}

func decrypt(a pkix.AlgorithmIdentifier, data []byte, password string) ([]byte, error) {
	const pkcs5, pkcs12 = "1.2.840.113549.1.5.", "1.2.840.113549.1.12.1."
	s := saltedCiphertext{parameters: a.Parameters.FullBytes, data: data, password: password}
	switch a.Algorithm.String() {
	case "1.3.6.1.4.1.42.2.17.1.1":
		return decryptJKS(data, password)
	case "1.3.6.1.4.1.42.2.19.1":
		return s.jceks()
	case pkcs5 + "3":
		return s.pbes1(md5.New, des.NewCipher)
	case pkcs5 + "10":
		return s.pbes1(sha1.New, des.NewCipher)
	case pkcs5 + "13":
		return pbes2(s.parameters, data, password)
	case pkcs12 + "1":
		return s.pkcs12(blockCipher{nil, 16})
	case pkcs12 + "2":
		return s.pkcs12(blockCipher{nil, 5})
	case pkcs12 + "3":
		return s.pkcs12(blockCipher{des.NewTripleDESCipher, 24})
	case pkcs12 + "5":
		return s.pkcs12(blockCipher{newRC2, 16})
	case pkcs12 + "6":
		return s.pkcs12(blockCipher{newRC2, 5})
	}
	return nil, unknownAlgorithm(a.Algorithm)
}

// saltedCiphertext is encrypted data from a key file or a keystore, with the password and the parameters for decrypting it. It serves the
// older password-based schemes, whose parameters are a salt and a number of iterations.
type saltedCiphertext struct {
	parameters, data []byte
	password         string
}

func (s saltedCiphertext) salt() ([]byte, int, error) {
	var p struct {
		Salt       []byte
		Iterations int
	}
	if unmarshal(s.parameters, &p) != nil || p.Iterations < 1 || p.Iterations > maxIterations {
		return nil, 0, errDamaged
	}
	return p.Salt, p.Iterations, nil
}

// pbes1 decrypts the data with the scheme PBES1 (RFC 8018, section 6.1).
func (s saltedCiphertext) pbes1(h hasher, create func([]byte) (cipher.Block, error)) ([]byte, error) {
	salt, iterations, err := s.salt()
	if err != nil {
		return nil, err
	}
	sum := iterateHash(h, append([]byte(s.password), salt...), nil, iterations)
	return blockCipher{create: create}.decrypt(sum[:8], sum[8:16], s.data)
}

// jceks decrypts the data with Java's PBEWithMD5AndTripleDES. Each half of the salt yields half of the bytes for the key and the
// initialisation vector.
func (s saltedCiphertext) jceks() ([]byte, error) {
	salt, iterations, err := s.salt()
	if err != nil || len(salt) != 8 {
		return nil, errDamaged
	}
	var sums []byte
	for half := range slices.Chunk(salt, 4) {
		sums = append(sums, iterateHash(md5.New, half, []byte(s.password), iterations)...)
	}
	return blockCipher{create: des.NewTripleDESCipher}.decrypt(sums[:24], sums[24:], s.data)
}

// pkcs12 decrypts the data with one of the schemes of PKCS12 (RFC 7292, appendix C).
func (s saltedCiphertext) pkcs12(c blockCipher) ([]byte, error) {
	salt, iterations, err := s.salt()
	if err != nil {
		return nil, err
	}
	for _, secret := range pkcs12Secrets(s.password) {
		key, keyErr := pkcs12Key(sha1.New, secret, salt, iterations, forKey, c.keySize)
		iv, ivErr := pkcs12Key(sha1.New, secret, salt, iterations, forIV, 8)
		if err := cmp.Or(keyErr, ivErr); err != nil {
			return nil, err
		}
		if plain, err := c.decrypt(key, iv, s.data); err == nil {
			if _, whole := berToDER(plain); whole {
				return plain, nil
			}
		}
	}
	return nil, ErrPassword
}

// pkcs12Secrets returns the possible encodings of a password in PKCS12. The empty password has two, because programs encode it differently.
func pkcs12Secrets(password string) [][]byte {
	if password == "" {
		return [][]byte{{0, 0}, nil}
	}
	return [][]byte{utf16BE(password + "\x00")}
}

// These are the purposes for which pkcs12Key derives bytes.
const (
	forKey = 1 + iota
	forIV
	forMAC
)

// pkcs12Key derives a key or an initialisation vector from a password (RFC 7292, appendix B.2).
func pkcs12Key(h hasher, secret, salt []byte, iterations int, purpose byte, size int) (key []byte, _ error) {
	if iterations < 1 || iterations > maxIterations {
		return nil, errDamaged
	}
	block := h().BlockSize()
	filled := func(b []byte) []byte { return bytes.Repeat(b, block)[:(len(b)+block-1)/block*block] }
	input := slices.Concat(filled(salt), filled(secret))
	for len(key) < size {
		sum := iterateHash(h, slices.Concat(filled([]byte{purpose}), input), nil, iterations)
		key = append(key, sum...)
		sum = filled(sum)
		for part := range slices.Chunk(input, block) {
			for i, carry := block-1, 1; i >= 0; i, carry = i-1, carry>>8 {
				carry += int(part[i]) + int(sum[i])
				part[i] = byte(carry)
			}
		}
	}
	return key[:size], nil
}

// schemeParams holds the ASN.1 parameters of password-based encryption (PBES2) or authentication (PBMAC1) in a key file or a keystore. They
// specify the function that derives a key from the password, and the cipher or MAC that uses the key.
type schemeParams struct{ Derive, Use pkix.AlgorithmIdentifier }

// pbes2 decrypts data with the scheme PBES2 (RFC 8018, section 6.2).
func pbes2(parameters, data []byte, password string) ([]byte, error) {
	var s schemeParams
	if err := unmarshal(parameters, &s); err != nil {
		return nil, err
	}
	const nist = "2.16.840.1.101.3.4.1."
	c, ok := map[string]blockCipher{
		nist + "2": {aes.NewCipher, 16}, nist + "22": {aes.NewCipher, 24}, nist + "42": {aes.NewCipher, 32},
		"1.2.840.113549.3.7": {des.NewTripleDESCipher, 24},
	}[s.Use.Algorithm.String()]
	if !ok {
		return nil, unknownAlgorithm(s.Use.Algorithm)
	}
	key, err := s.key(password, c.keySize)
	if err != nil {
		return nil, err
	}
	return c.decrypt(key, s.Use.Parameters.Bytes, data)
}

// key derives a key from a password. If size is 0, the key has the size that the scheme's parameters specify.
func (s schemeParams) key(password string, size int) ([]byte, error) {
	switch s.Derive.Algorithm.String() {
	case "1.2.840.113549.1.5.12": // PBKDF2
		var p struct {
			Salt       []byte
			Iterations int
			Size       int                      `asn1:"optional"`
			PRF        pkix.AlgorithmIdentifier `asn1:"optional"`
		}
		if unmarshal(s.Derive.Parameters.FullBytes, &p) != nil {
			return nil, errDamaged
		}
		if p.Iterations < 1 || p.Iterations > maxIterations || p.Size > sha512.BlockSize {
			// The time that PBKDF2 takes grows with the iterations and with the key's size, so both are bounded.
			return nil, errDamaged
		}
		h, err := hashOf(p.PRF)
		if err != nil {
			return nil, err
		}
		return pbkdf2.Key(h, password, p.Salt, p.Iterations, cmp.Or(size, p.Size))
	case "1.3.6.1.4.1.11591.4.11": // scrypt
		var p struct {
			Salt    []byte
			N, R, P int
		}
		if unmarshal(s.Derive.Parameters.FullBytes, &p) != nil {
			return nil, errDamaged
		}
		if size == 0 {
			// This code takes no key size from scrypt's parameters, so the caller must give the size.
			return nil, errDamaged
		}
		if min(p.N, p.R, p.P) < 1 || float64(p.N)*float64(p.R)*float64(p.P) > maxIterations {
			// The time that scrypt takes grows with the product of N, R and P, so the product is limited.
			return nil, errDamaged
		}
		return scrypt.Key([]byte(password), p.Salt, p.N, p.R, p.P, size)
	}
	return nil, unknownAlgorithm(s.Derive.Algorithm)
}

// hashOf returns the hash function for an algorithm id, which may be the id of the hash or of its HMAC. An empty id means SHA-1.
func hashOf(a pkix.AlgorithmIdentifier) (hasher, error) {
	const nist, hmac = "2.16.840.1.101.3.4.2.", "1.2.840.113549.2."
	switch a.Algorithm.String() {
	case "", "1.3.14.3.2.26", hmac + "7":
		return sha1.New, nil
	case nist + "4", hmac + "8":
		return sha256.New224, nil
	case nist + "1", hmac + "9":
		return sha256.New, nil
	case nist + "2", hmac + "10":
		return sha512.New384, nil
	case nist + "3", hmac + "11":
		return sha512.New, nil
	}
	return nil, unknownAlgorithm(a.Algorithm)
}

func digest(h hasher, parts ...[]byte) []byte { return iterateHash(h, slices.Concat(parts...), nil, 1) }

// iterateHash replaces sum with the hash of sum and suffix, as many times as iterations says, and returns the result.
func iterateHash(h hasher, sum, suffix []byte, iterations int) []byte {
	d := h()
	for range iterations {
		d.Reset()
		d.Write(sum)
		d.Write(suffix)
		sum = d.Sum(nil)
	}
	return sum
}

func utf16BE(s string) (b []byte) {
	for _, unit := range utf16.Encode([]rune(s)) {
		b = binary.BigEndian.AppendUint16(b, unit)
	}
	return b
}
