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

// A [Name] is for refusing, so it matches widely. The texts here are for letting in: two subjects have the same one only if they
// have the same attributes in the same order. pkix.Name would not do, because it keeps only the last of two common names.

// Subject returns a certificate's subject in the notation of RFC 2253, or "" if it has none that can be read.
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

// ParseSubject returns what [Subject] does for a certificate whose subject somebody has typed, with or without "User:" in front.
func ParseSubject(text string) (string, error) {
	var levels [][]string
	for rest, goesOn := strings.TrimPrefix(strings.TrimLeft(text, " "), "User:"), false; rest != "" || levels == nil; {
		m := attributeRE.FindStringSubmatch(rest)
		if m == nil {
			return "", fmt.Errorf("%q is no subject: write it as in CN=billing,O=Example", text)
		}
		oid, err := oidOf(m[1])
		if err != nil {
			return "", fmt.Errorf("%q: %w", text, err)
		}
		plain := strings.TrimRight(m[3], " ")
		if slashes := len(plain) - len(strings.TrimRight(plain, `\`)); slashes%2 == 1 { // that space was escaped
			plain += " "
		}
		value := unescape(m[2] + plain)
		if digits, ok := strings.CutPrefix(plain, "#"); ok {
			if err := decodeValue(m[1], digits, &value); err != nil {
				return "", fmt.Errorf("%q: %w", text, err)
			}
		}
		if !goesOn {
			levels = append(levels, nil)
		}
		levels[len(levels)-1] = append(levels[len(levels)-1], attributeText(oid, value))
		rest, goesOn = rest[len(m[0]):], strings.HasSuffix(m[0], "+")
	}
	return joinLevels(levels), nil
}

func joinLevels(levels [][]string) string {
	var texts []string
	for _, set := range levels {
		texts = append(texts, strings.Join(slices.Sorted(slices.Values(set)), "+"))
	}
	return strings.Join(texts, ",")
}

// attributeText writes an attribute as a broker does by default (X500Principal.getName). Java has no keyword for the rarer ones, and
// writes the bytes of their values. Those are given their usual encoding here, so that equal texts are equal.
func attributeText(oid, value string) string {
	for _, keyword := range []string{"CN", "L", "ST", "O", "OU", "C", "STREET", "DC", "UID"} {
		if keywords[keyword] != oid {
			continue
		}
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
	der, _ := asn1.Marshal(asn1.RawValue{Tag: tag, Bytes: []byte(value)}) // any bytes can be
	return oid + "=#" + hex.EncodeToString(der)
}
