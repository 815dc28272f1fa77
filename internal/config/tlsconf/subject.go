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
	levels, err := parseSubject(text)
	if err != nil {
		return "", err
	}
	return joinLevels(spell(levels, func(a typedAttribute) string { return attributeText(a.oid, a.value) })), nil
}

// Principal returns the name that brokers without mapping rules give to a subject that [ParseSubject] accepts. They write the encoded
// bytes of a rare attribute, and several attributes of one level in the certificate's order. A typed subject can't prove either, so
// the name keeps what was typed, and is not certain.
func Principal(text string) (name string, certain bool) {
	levels, _ := parseSubject(text) // without levels, the name is empty
	certain = len(levels) > 0
	spelled := spell(levels, func(a typedAttribute) string {
		if javaKeyword(a.oid) != "" {
			return attributeText(a.oid, a.value)
		}
		certain = certain && a.oid == keywords["EMAILADDRESS"] // it has only one encoding
		if a.digits != "" {
			return a.oid + "=#" + strings.ToLower(a.digits)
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

// typedAttribute is an attribute of a subject that somebody has typed.
type typedAttribute struct {
	oid, value string
	digits     string // of the encoded value, if it was typed like that
}

func spell(levels [][]typedAttribute, text func(typedAttribute) string) [][]string {
	spelled := make([][]string, len(levels))
	for i, set := range levels {
		for _, a := range set {
			spelled[i] = append(spelled[i], text(a))
		}
	}
	return spelled
}

func parseSubject(text string) ([][]typedAttribute, error) {
	var levels [][]typedAttribute
	for rest, goesOn := strings.TrimPrefix(strings.TrimLeft(text, " "), "User:"), false; rest != "" || levels == nil; {
		m := attributeRE.FindStringSubmatch(rest)
		if m == nil {
			return nil, fmt.Errorf("%q is no subject: write it as in CN=billing,O=Example", text)
		}
		oid, err := oidOf(m[1])
		if err != nil {
			return nil, fmt.Errorf("%q: %w", text, err)
		}
		plain := strings.TrimRight(m[3], " ")
		if slashes := len(plain) - len(strings.TrimRight(plain, `\`)); slashes%2 == 1 { // that space was escaped
			plain += " "
		}
		a := typedAttribute{oid: oid, value: unescape(m[2] + plain)}
		if strings.HasPrefix(plain, "#") {
			a.digits = plain[1:]
			err := decodeValue(m[1], a.digits, &a.value)
			if err != nil {
				return nil, fmt.Errorf("%q: %w", text, err)
			}
		}
		if !goesOn {
			levels = append(levels, nil)
		}
		levels[len(levels)-1] = append(levels[len(levels)-1], a)
		rest = rest[len(m[0]):]
		goesOn = strings.HasSuffix(m[0], "+")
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

// attributeText writes an attribute as a broker does by default (X500Principal.getName). Java has no keyword for the rarer ones, and
// writes the bytes of their values. Those are given their usual encoding here, so that equal texts are equal.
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
	der, _ := asn1.Marshal(asn1.RawValue{Tag: tag, Bytes: []byte(value)}) // any bytes can be
	return oid + "=#" + hex.EncodeToString(der)
}

// javaKeyword returns the keyword that a broker writes for an attribute, or "" if it writes the attribute's number.
func javaKeyword(oid string) string {
	for _, keyword := range []string{"CN", "L", "ST", "O", "OU", "C", "STREET", "DC", "UID"} {
		if keywords[keyword] == oid {
			return keyword
		}
	}
	return ""
}
