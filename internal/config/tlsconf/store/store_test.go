package store

import (
	"crypto"
	"encoding/asn1"
	"encoding/hex"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"software.sslmate.com/src/go-pkcs12"
)

// internal/test/logins compares what this package finds in the samples with what Kafka finds.

func passwords() []string { return []string{"store-secret", "key-secret", "trust-secret"} }

func sample(t testing.TB, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("..", "testdata", name))
	require.NoError(t, err)
	return b
}

func subjects(file []byte) (out []string, _ error) {
	certs, err := Authorities(file, passwords())
	for _, c := range certs {
		out = append(out, c.Subject.CommonName)
	}
	slices.Sort(out)
	return out, err
}

func TestAKeysIssuersAreNoAuthorities(t *testing.T) {
	for name, want := range map[string][]string{
		"key-and-entry.p12":   {"broker", "clients"},
		"key-and-entry.jks":   {"broker", "clients"},
		"authority-first.p12": {"app", "company"},
		"openssl.p12":         {"app"},
		"openssl-plain.p12":   {"app"},
		"java8.p12":           {"app"},
		"keystore.jceks":      {"app"},
		"two-issuers.p12":     {"app", "second"},
	} {
		got, err := subjects(sample(t, name))
		require.NoError(t, err, name)
		require.Equal(t, want, got, name)
	}
}

// go-pkcs12 shares no code with this package, and writes some forms that keytool and OpenSSL 3.0 don't.
func TestStoresOfAnotherWriter(t *testing.T) {
	key, leaf, issuers, err := pkcs12.DecodeChain(sample(t, "openssl.p12"), "store-secret")
	require.NoError(t, err)
	want := [][]byte{leaf.Raw, issuers[0].Raw, issuers[1].Raw}
	slices.Reverse(issuers)
	for _, e := range []*pkcs12.Encoder{pkcs12.LegacyRC2, pkcs12.LegacyDES, pkcs12.Modern2023, pkcs12.Modern2026} {
		for _, password := range []string{"", "pä€", string(slices.Repeat([]byte("long"), 40))} {
			file, err := e.Encode(key, leaf, issuers, password)
			require.NoError(t, err)
			given := []string{"wrong", password}
			chains, err := Chains(file, given)
			require.NoError(t, err)
			pairs, err := KeyPairs(chains, file, given)
			require.NoError(t, err)
			require.Len(t, pairs, 1)
			require.Equal(t, want, pairs[0].Certificate)
			_, err = Chains(file, given[:1])
			require.ErrorIs(t, err, ErrPassword)
		}
	}
}

func TestOneUnreadableAuthoritySpoilsNoOther(t *testing.T) {
	_, leaf, _, err := pkcs12.DecodeChain(sample(t, "openssl.p12"), "store-secret")
	require.NoError(t, err)
	odd := *leaf
	odd.Raw = []byte{0x30, 0}
	file, err := pkcs12.Modern2023.EncodeTrustStoreEntries([]pkcs12.TrustStoreEntry{
		{Cert: &odd, FriendlyName: "a"},
		{Cert: leaf, FriendlyName: "b"},
	}, "trust-secret")
	require.NoError(t, err)
	got, err := subjects(file)
	require.NoError(t, err)
	require.Equal(t, []string{"app"}, got)
}

// A keystore that was copied only in part, or has a changed byte, is an error.
func TestDamagedStores(t *testing.T) {
	for _, name := range []string{"keystore.jks", "openssl-legacy.p12"} {
		whole := sample(t, name)
		for n := 40; n < len(whole)-60; n += 97 {
			_, err := Authorities(whole[:n], passwords())
			require.Error(t, err, "%d bytes of %s", n, name)
			changed := slices.Clone(whole)
			changed[n] ^= 1
			_, err = Chains(changed, passwords())
			require.Error(t, err, "byte %d of %s", n, name)
		}
	}
}

// The vector is from RFC 2268.
func TestRC2(t *testing.T) {
	b, err := hex.DecodeString("88bca90e90875a7f0f79c384627bafb2" + "2269552ab0f85ca6")
	require.NoError(t, err)
	c, err := newRC2(b[:16])
	require.NoError(t, err)
	c.Decrypt(b, b[16:])
	require.Equal(t, make([]byte, 8), b[:8])
}

func TestAStringInPiecesUnderItsOwnTag(t *testing.T) {
	var v asn1.RawValue
	require.NoError(t, unmarshal([]byte("\xa0\x80\x04\x02ab\x24\x80\x04\x81\x01c\x00\x00\x00\x00"), &v))
	whole, err := octets(v)
	require.NoError(t, err)
	require.Equal(t, "abc", string(whole))
}

// No file makes a reader panic, and a key comes only with its own certificate.
func FuzzStores(f *testing.F) {
	for _, name := range []string{
		"keystore.jks", "truststore.jks", "openssl-plain.p12", "openssl-legacy.p12", "truststore-no-password.p12",
	} {
		f.Add(sample(f, name))
	}
	for _, name := range []string{"pbes2.key", "MD5-DES.key", "traditional.key"} {
		f.Add(slices.Concat(sample(f, name), sample(f, "second.pem")))
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		certs, err := Authorities(file, passwords())
		require.Equal(t, err == nil, len(certs) > 0)
		chains, _ := Chains(file, passwords())
		pairs, _ := KeyPairs(chains, file, passwords())
		for _, p := range pairs {
			require.Equal(t, p.Certificate[0], p.Leaf.Raw)
			require.Equal(t, p.Leaf.PublicKey, p.PrivateKey.(crypto.Signer).Public())
		}
	})
}

// A checksum and base64 keep FuzzStores from the parameters of the encryption.
func FuzzEncryptedKeys(f *testing.F) {
	for _, name := range []string{"pbes2.key", "scrypt.key", "MD5-DES.key", "SHA1-RC2-128.key", "SHA1-RC4-128.key"} {
		f.Add(Blocks(string(sample(f, name)))[0].Bytes)
	}
	f.Fuzz(func(t *testing.T, der []byte) {
		key, err := decryptPKCS8Key(der, []string{"key-secret"})
		require.Equal(t, err == nil, key != nil)
	})
}

func FuzzBER(f *testing.F) {
	f.Add([]byte("\x30\x80\xa0\x80\x24\x80\x04\x01a\x04\x81\x01b\x00\x00\x00\x00\x02\x01\x03\x00\x00"))
	f.Fuzz(func(t *testing.T, ber []byte) {
		if der, ok := berToDER(ber); ok {
			again, _ := berToDER(der)
			require.Equal(t, der, again)
			rest, err := asn1.Unmarshal(der, new(asn1.RawValue))
			require.NoError(t, err)
			require.Empty(t, rest)
		}
	})
}
