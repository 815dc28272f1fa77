package tlsconf

import (
	"crypto/x509"
	"encoding/asn1"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf16"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
)

// Name is a set of attributes of a certificate's subject, such as CN=admin. It is used to recognise subjects that must be refused.
// Comparisons ignore the attributes' order, case, spacing and encoding, because a broker's rules for principals may ignore those too.
type Name []attribute

// attribute is one attribute of a certificate's subject, such as the common name, with its value normalised for comparison.
type attribute struct {
	oid string
	// values holds the attribute's value, normalised by [fold]. It has two entries if brokers may decode the value's bytes in two ways,
	// depending on their Java version.
	values []string
}

const commonName = "2.5.4.3"

// keywords maps the names of attributes in RFC 4514, Java and OpenSSL to their object identifiers.
var keywords = map[string]string{
	"CN":           commonName,
	"SN":           "2.5.4.4",
	"SURNAME":      "2.5.4.4",
	"SERIALNUMBER": "2.5.4.5",
	"C":            "2.5.4.6",
	"L":            "2.5.4.7",
	"ST":           "2.5.4.8",
	"S":            "2.5.4.8",
	"STREET":       "2.5.4.9",
	"O":            "2.5.4.10",
	"OU":           "2.5.4.11",
	"T":            "2.5.4.12",
	"TITLE":        "2.5.4.12",
	"GN":           "2.5.4.42",
	"GIVENNAME":    "2.5.4.42",
	"UID":          "0.9.2342.19200300.100.1.1",
	"DC":           "0.9.2342.19200300.100.1.25",
	"E":            "1.2.840.113549.1.9.1",
	"EMAILADDRESS": "1.2.840.113549.1.9.1",
}

// fold normalises an attribute's value for comparison, so that case, spacing, invisible characters and Unicode variants make no difference.
func fold(s string) string {
	s = strings.Map(func(r rune) rune {
		if !unicode.IsSpace(r) && unicode.In(r, unicode.Cc, unicode.Cf) {
			return -1
		}
		return r
	}, norm.NFKC.String(s))
	// ToUpper is needed because Java converts the dotless i to I, while case folding alone treats the two letters as different.
	return strings.Join(strings.Fields(cases.Fold().String(strings.ToUpper(s))), " ")
}

// possibleValues returns the texts that a broker may decode an ASN.1 string to. The string is decoded according to its type, and also as
// UTF-8, because Java 17 decodes every type of string as UTF-8.
func possibleValues(v asn1.RawValue) []string {
	var runes []rune
	switch v.Tag {
	case asn1.TagBMPString:
		var units []uint16
		for b := v.Bytes; len(b) > 1; b = b[2:] {
			units = append(units, uint16(b[0])<<8|uint16(b[1]))
		}
		runes = utf16.Decode(units)
	case asn1.TagT61String:
		for _, b := range v.Bytes {
			runes = append(runes, rune(b))
		}
	default:
		return []string{fold(string(v.Bytes))}
	}
	return []string{fold(string(v.Bytes)), fold(string(runes))}
}

// attributeSET is the ASN.1 form of one level (relative distinguished name) of a certificate's subject. The type's name must end in SET, so
// that encoding/asn1 decodes it as a set.
type attributeSET []struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

func subjectOf(c *x509.Certificate) (Name, error) {
	var levels []attributeSET
	if rest, err := asn1.Unmarshal(c.RawSubject, &levels); err != nil || len(rest) > 0 {
		return nil, errors.New("the certificate's subject can't be read")
	}
	var n Name
	for _, a := range slices.Concat(levels...) {
		n = append(n, attribute{a.Type.String(), possibleValues(a.Value)})
	}
	if len(n) == 0 {
		return nil, errors.New("the certificate has no subject")
	}
	return n, nil
}

// isSubsetOf reports whether subject has all the attributes of n.
func (n Name) isSubsetOf(subject Name) bool {
	for _, want := range n {
		if !slices.ContainsFunc(subject, func(a attribute) bool {
			return a.oid == want.oid && slices.ContainsFunc(a.values, func(r string) bool { return slices.Contains(want.values, r) })
		}) {
			return false
		}
	}
	return true
}

var (
	attributeRE = regexp.MustCompile(`(?s)^\s*([\w.]+)\s*=\s*(?:"((?:\\.|[^"\\])*)"\s*|((?:\\.|[^,;+"\\])*))(?:[,;+]|$)`)
	escapeRE    = regexp.MustCompile(`(?s)\\(?:[[:xdigit:]]{2}|.)`)
	oidRE       = regexp.MustCompile(`^(?:0|[1-9]\d*)(?:\.(?:0|[1-9]\d*))+$`)
)

// ParseName parses a subject as it is written in Kafka's ACLs, with or without the prefix "User:". A text without "=" is treated as a
// common name.
func ParseName(text string) (Name, error) {
	text = strings.TrimPrefix(strings.TrimSpace(text), "User:")
	if !strings.Contains(text, "=") {
		text = `CN="` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(text) + `"`
	}
	var n Name
	for rest := text; rest != ""; {
		m := attributeRE.FindStringSubmatch(rest)
		if m == nil {
			return nil, fmt.Errorf("%q is no subject: write it as in CN=admin,O=Example", text)
		}
		rest = rest[len(m[0]):]
		a, err := parseAttribute(m[1], m[2], m[3])
		if err != nil {
			return nil, fmt.Errorf("%q: %w", text, err)
		}
		n = append(n, a)
	}
	return n, nil
}

// parseAttribute parses one attribute of a subject. A value that was written in quotes is in the argument quoted, and any other value is in
// the argument plain (RFC 2253, section 4).
func parseAttribute(keyword, quoted, plain string) (attribute, error) {
	oid, err := oidOf(keyword)
	a := attribute{oid: oid}
	if err != nil {
		return a, err
	}
	if digits, ok := strings.CutPrefix(strings.TrimSpace(plain), "#"); ok {
		var v asn1.RawValue
		err = decodeValue(keyword, digits, &v)
		a.values = possibleValues(v)
		return a, err
	}
	value := fold(unescape(quoted + plain))
	// A * without a backslash was probably meant as a wildcard, but would match only itself.
	if value == "" || (strings.Contains(value, "*") && !strings.Contains(plain, `\*`)) {
		return a, fmt.Errorf("the value of %s is empty or has a *, which is no wildcard here: "+
			"leave the attribute out to match every value, or write \\* for that sign", keyword)
	}
	a.values = []string{value}
	return a, nil
}

func oidOf(keyword string) (string, error) {
	word := strings.TrimPrefix(strings.ToUpper(keyword), "OID.")
	if oid, ok := keywords[word]; ok {
		return oid, nil
	}
	if !oidRE.MatchString(word) {
		return "", fmt.Errorf("the attribute %s is unknown: write CN, O, OU or another usual one, or its number, such as 2.5.4.17", keyword)
	}
	return word, nil
}

func decodeValue(keyword, digits string, into any) error {
	der, err := hex.DecodeString(digits)
	if err == nil {
		_, err = asn1.Unmarshal(der, into)
	}
	if err != nil {
		return fmt.Errorf("the value of %s begins with # and is no encoded string: write \\# for that sign", keyword)
	}
	return nil
}

func unescape(value string) string {
	return escapeRE.ReplaceAllStringFunc(value, func(escape string) string {
		if b, err := hex.DecodeString(escape[1:]); err == nil {
			return string(b)
		}
		return escape[1:]
	})
}
