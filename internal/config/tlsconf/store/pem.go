package store

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"regexp"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
)

var (
	pemBlock  = regexp.MustCompile(`-----BEGIN ([A-Z0-9 ]+)-----((?:\s*[\w-]+: *[\w,-]+\s)*)([^-]*)-----END [A-Z0-9 ]+-----`)
	pemEnd    = regexp.MustCompile(`-----END [A-Z0-9 ]+-----`)
	pemHeader = regexp.MustCompile(`([\w-]+): *([\w,-]+)`)
)

// Blocks returns the PEM blocks of a text. Like Kafka, and unlike encoding/pem, it accepts blocks that are indented, that have lost their
// line ends, or that follow each other on one line.
func Blocks(text string) (out []*pem.Block) {
	for _, m := range pemBlock.FindAllStringSubmatch(text, -1) {
		der, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(strings.Join(strings.Fields(m[3]), ""), "="))
		if err != nil {
			continue
		}
		b := &pem.Block{Type: m[1], Headers: map[string]string{}, Bytes: der}
		for _, h := range pemHeader.FindAllStringSubmatch(m[2], -1) {
			b.Headers[h[1]] = h[2]
		}
		out = append(out, b)
	}
	return out
}

// isBlank reports whether a file has nothing but white space and comments.
func isBlank(file []byte) bool {
	for line := range strings.Lines(string(textfile.UTF8(file))) {
		line = strings.TrimSpace(line)
		if line != "" && !strings.HasPrefix(line, "#") {
			return false
		}
	}
	return len(Blocks(string(file))) == 0
}

// EndsInsideBlock reports whether a file ends in the middle of a PEM block, for example because the file is still being written.
func EndsInsideBlock(file []byte) bool {
	text := string(textfile.UTF8(file))
	begin := strings.LastIndex(text, "-----BEGIN ")
	return begin >= 0 && !pemEnd.MatchString(text[begin:])
}

func readPEM(file []byte, passwords []string) (c parsedFile) {
	c.isText = true
	for _, b := range Blocks(string(textfile.UTF8(file))) {
		switch {
		case b.Type == "CERTIFICATE", b.Type == "X509 CERTIFICATE":
			c.trusted = append(c.trusted, b.Bytes)
		case b.Type == "TRUSTED CERTIFICATE":
			if der, ok := parseTrustedCertificate(b.Bytes); ok {
				c.trusted = append(c.trusted, der)
			}
		case strings.HasSuffix(b.Type, "PRIVATE KEY"):
			c.keys = append(c.keys, func() (crypto.Signer, error) { return pemKey(b, passwords) })
		}
	}
	if len(c.trusted) > 0 {
		c.chains = [][][]byte{c.trusted}
	}
	return c
}

// parseTrustedCertificate extracts the certificate from a PEM block of the type TRUSTED CERTIFICATE, in which OpenSSL appends lists of
// trusted and rejected uses. It returns false if the block is damaged or lists a rejected use.
func parseTrustedCertificate(b []byte) (der []byte, ok bool) {
	var uses struct {
		Trusted  []asn1.ObjectIdentifier `asn1:"optional"`
		Rejected []asn1.ObjectIdentifier `asn1:"optional,tag:0"`
	}
	rest, err := asn1.Unmarshal(b, new(asn1.RawValue))
	if err == nil && len(rest) > 0 {
		_, err = asn1.Unmarshal(rest, &uses)
	}
	return bytes.TrimSuffix(b, rest), err == nil && len(uses.Rejected) == 0
}

func pemKey(b *pem.Block, passwords []string) (crypto.Signer, error) {
	switch {
	case b.Type == "ENCRYPTED PRIVATE KEY":
		return decryptPKCS8Key(b.Bytes, passwords)
	case b.Headers["DEK-Info"] == "":
		return parseKey(b.Bytes)
	}
	return decryptKey(passwords, func(password string) ([]byte, error) {
		der, err := x509.DecryptPEMBlock(b, []byte(password)) //nolint:staticcheck // librdkafka's users have such keys, and nobody can query this as a padding oracle.
		if errors.Is(err, x509.IncorrectPasswordError) {
			err = ErrPassword
		}
		return der, err
	})
}
