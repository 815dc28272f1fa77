package tlsconf

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// This file converts certificate subjects to canonical texts. Lockstep compares these texts to decide whether to admit a client, so the
// comparison is strict. Two subjects have the same text only if they have the same attributes in the same order. In contrast, a [Name] is
// used to refuse clients, and so matches loosely. pkix.Name is not suitable, because it keeps only the last of two common names.

// Subject returns a certificate's subject in the notation of RFC 2253. It returns "" if the subject is missing or can't be decoded.
func Subject(c *x509.Certificate) string {
	var levels pkix.RDNSequence
	if rest, err := asn1.Unmarshal(c.RawSubject, &levels); err != nil || len(rest) > 0 {
		return ""
	}
	var texts [][]string
	for _, level := range slices.Backward(levels) {
		var set []string
		for _, a := range level {
			value, ok := a.Value.(string)
			if !ok {
				return ""
			}
			set = append(set, attributeText(a.Type.String(), value))
		}
		texts = append(texts, set)
	}
	return joinLevels(texts)
}

// ParseSubject parses a subject that a user has typed, with or without the prefix "User:". It returns the same text as [Subject] returns
// for a certificate with that subject.
func ParseSubject(text string) (string, error) {
	levels, err := parseSubject(text)
	if err != nil {
		return "", err
	}
	return joinLevels(formatLevels(levels, func(a enteredAttribute) string { return attributeText(a.oid, a.value) })), nil
}

// Principal returns the principal name that a broker without mapping rules derives from a subject. The text must be one that [ParseSubject]
// accepts.
//
// In two cases, the broker's name depends on details of the certificate that the text doesn't show. Principal then keeps the spelling of
// the text, and returns false for certain:
//   - The subject has a rare attribute, which brokers write as its encoded bytes.
//   - The subject has several attributes joined by "+", which brokers write in the certificate's order.
func Principal(text string) (name string, certain bool) {
	levels, _ := parseSubject(text) // After an error there are no levels, so the name is empty.
	certain = len(levels) > 0
	spelled := formatLevels(levels, func(a enteredAttribute) string {
		if javaKeyword(a.oid) != "" {
			return attributeText(a.oid, a.value)
		}
		certain = certain && a.oid == keywords["EMAILADDRESS"] // An email address has only one possible encoding.
		if a.hexValue != "" {
			return a.oid + "=#" + strings.ToLower(a.hexValue)
		}
		return attributeText(a.oid, a.value)
	})
	var texts []string
	for _, set := range spelled {
		certain = certain && len(set) == 1
		texts = append(texts, strings.Join(set, "+"))
	}
	return strings.Join(texts, ","), certain
}

// enteredAttribute is one attribute, such as CN=billing, of a certificate subject that a user has written as text in the configuration.
type enteredAttribute struct {
	oid, value string
	hexValue   string // the hexadecimal digits of the encoded value, if the user wrote the value in that form
}

func formatLevels(levels [][]enteredAttribute, text func(enteredAttribute) string) [][]string {
	spelled := make([][]string, len(levels))
	for i, set := range levels {
		for _, a := range set {
			spelled[i] = append(spelled[i], text(a))
		}
	}
	return spelled
}

func parseSubject(text string) ([][]enteredAttribute, error) {
	var levels [][]enteredAttribute
	for rest, sameLevel := strings.TrimPrefix(strings.TrimLeft(text, " "), "User:"), false; rest != "" || levels == nil; {
		m := attributeRE.FindStringSubmatch(rest)
		if m == nil {
			return nil, fmt.Errorf("%q is no subject: write it as in CN=billing,O=Example", text)
		}
		oid, err := oidOf(m[1])
		if err != nil {
			return nil, fmt.Errorf("%q: %w", text, err)
		}
		plain := strings.TrimRight(m[3], " ")
		if slashes := len(plain) - len(strings.TrimRight(plain, `\`)); slashes%2 == 1 {
			// The last trimmed space was escaped with a backslash, so it belongs to the value.
			plain += " "
		}
		a := enteredAttribute{oid: oid, value: unescape(m[2] + plain)}
		if strings.HasPrefix(plain, "#") {
			a.hexValue = plain[1:]
			err := decodeValue(m[1], a.hexValue, &a.value)
			if err != nil {
				return nil, fmt.Errorf("%q: %w", text, err)
			}
		}
		if !sameLevel {
			levels = append(levels, nil)
		}
		levels[len(levels)-1] = append(levels[len(levels)-1], a)
		rest = rest[len(m[0]):]
		sameLevel = strings.HasSuffix(m[0], "+")
	}
	return levels, nil
}

func joinLevels(levels [][]string) string {
	var texts []string
	for _, set := range levels {
		texts = append(texts, strings.Join(slices.Sorted(slices.Values(set)), "+"))
	}
	return strings.Join(texts, ",")
}

// attributeText formats an attribute of a certificate's subject as a broker does by default (X500Principal.getName). For a rare attribute,
// Java has no keyword, and writes the value's ASN.1 bytes in hexadecimal. Those bytes depend on the string type that the certificate uses.
// attributeText always uses UTF8String, or IA5String for an email address, so that equal values give equal texts.
func attributeText(oid, value string) string {
	keyword := javaKeyword(oid)
	if keyword != "" {
		text := []byte(keyword + "=")
		for i, b := range []byte(value) {
			switch {
			case b < ' ':
				text = fmt.Appendf(text, `\%02x`, b)
			case strings.IndexByte(`,=+<>#;"\`, b) >= 0, b == ' ' && (i == 0 || i == len(value)-1):
				text = append(text, '\\', b)
			default:
				text = append(text, b)
			}
		}
		return string(text)
	}
	tag := asn1.TagUTF8String
	if oid == keywords["EMAILADDRESS"] {
		tag = asn1.TagIA5String
	}
	der, _ := asn1.Marshal(asn1.RawValue{Tag: tag, Bytes: []byte(value)}) // This can't fail, because any bytes can be marshalled.
	return oid + "=#" + hex.EncodeToString(der)
}

// javaKeyword returns the keyword, such as CN, that a broker writes for an attribute. It returns "" if the broker writes the attribute's
// object identifier instead.
func javaKeyword(oid string) string {
	for _, keyword := range []string{"CN", "L", "ST", "O", "OU", "C", "STREET", "DC", "UID"} {
		if keywords[keyword] == oid {
			return keyword
		}
	}
	return ""
}
