package tlsconf

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pavlo-v-chernykh/keystore-go/v4"
	"github.com/youmark/pkcs8"
	"software.sslmate.com/src/go-pkcs12"

	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
)

// Kafka's users keep certificates in Java's stores more often than in PEM files. A file's content tells its kind, and
// each kind is turned into the PEM that crypto/tls reads.

const jksMagic = "\xfe\xed\xfe\xed"

var errPassword = errors.New("no password opens it: put its password into a file, on a line of its own, and name that in tls.password_file")

// passwordsIn returns the lines of a password file. The empty password comes first, because a store may have none.
func passwordsIn(file []byte) []string {
	out := []string{""}
	for line := range strings.Lines(string(textfile.UTF8(file))) {
		line = strings.TrimRight(line, "\r\n")
		out = append(out, line, strings.TrimSpace(line))
	}
	return slices.Compact(out)
}

// asPEM returns the key and its chain if own is set, and otherwise the authorities that a file holds.
func asPEM(file []byte, passwords []string, own bool) ([]byte, error) {
	switch {
	case bytes.HasPrefix(file, []byte(jksMagic)):
		return fromJKS(file, passwords, own)
	case len(file) > 1 && file[0] == 0x30 && file[1] >= 0x80: // the start of a long ASN.1 sequence, and of no text
		if _, err := x509.ParseCertificate(file); err == nil {
			return certificate(file), nil
		}
		return fromPKCS12(file, passwords, own)
	}
	// Files that were joined may have a byte order mark before each part.
	text := bytes.ReplaceAll(textfile.UTF8(file), []byte("\ufeff"), nil)
	if !own {
		return text, nil
	}
	var out []byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		plain, err := decrypted(block, passwords)
		if err != nil {
			return nil, err
		}
		out = append(out, plain...)
	}
	return out, nil
}

func decrypted(block *pem.Block, passwords []string) ([]byte, error) {
	switch {
	case block.Headers["DEK-Info"] != "":
		return nil, errors.New("its key has OpenSSL's old encryption: convert it with openssl pkcs8 -topk8 -v2 aes256")
	case block.Type != "ENCRYPTED PRIVATE KEY":
		return pem.EncodeToMemory(block), nil
	}
	for _, p := range passwords {
		if key, _, err := pkcs8.ParsePrivateKey(block.Bytes, []byte(p)); err == nil {
			return privateKey(key)
		}
	}
	return nil, fmt.Errorf("%w; if it is there, convert the key with openssl pkcs8 -topk8 -v2 aes256", errPassword)
}

func fromPKCS12(file []byte, passwords []string, own bool) ([]byte, error) {
	for _, p := range passwords {
		key, leaf, certs, err := pkcs12.DecodeChain(file, p)
		if errors.Is(err, pkcs12.ErrIncorrectPassword) {
			continue
		}
		var out []byte
		switch {
		case err == nil && own:
			certs = append([]*x509.Certificate{leaf}, certs...)
			out, err = privateKey(key)
		case err != nil && !own:
			certs, err = pkcs12.DecodeTrustStore(file, p)
		}
		if err != nil {
			return nil, fmt.Errorf("it is not a PKCS12 store with authorities, or with one key: %w", err)
		}
		for _, c := range certs {
			out = append(out, certificate(c.Raw)...)
		}
		return out, nil
	}
	return nil, errPassword
}

func fromJKS(file []byte, passwords []string, own bool) ([]byte, error) {
	store := keystore.New(keystore.WithOrderedAliases())
	opens := func(password string) bool {
		err := store.Load(bytes.NewReader(file), []byte(password))
		// Authorities are not encrypted. Like Java, Lockstep skips their checksum if it was given no password at all.
		return err == nil || !own && len(passwords) == 1 && strings.Contains(err.Error(), "invalid digest")
	}
	if !slices.ContainsFunc(passwords, opens) {
		return nil, fmt.Errorf("the JKS store is damaged, or %w", errPassword)
	}
	var out []byte
	if !own {
		for _, alias := range store.Aliases() {
			if e, err := store.GetTrustedCertificateEntry(alias); err == nil {
				out = append(out, certificate(e.Certificate.Content)...)
			}
		}
		return out, nil
	}
	keys := slices.DeleteFunc(store.Aliases(), func(alias string) bool { return !store.IsPrivateKeyEntry(alias) })
	if len(keys) != 1 {
		return nil, fmt.Errorf("the store has %d keys, and must have one: copy that into a store of its own with keytool -importkeystore -srcalias", len(keys))
	}
	for _, p := range passwords {
		e, err := store.GetPrivateKeyEntry(keys[0], []byte(p))
		if err != nil {
			continue
		}
		out = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: e.PrivateKey})
		for _, c := range e.CertificateChain {
			out = append(out, certificate(c.Content)...)
		}
		return out, nil
	}
	return nil, fmt.Errorf("the store's key has a password of its own, and %w", errPassword)
}

func certificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func privateKey(key any) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("its key can't be used: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}
