package clientfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"

	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
)

// property is one key and its value from a Kafka client's configuration file. It also records the key's position in the file, and whether
// the key was translated into Lockstep's settings. An error about a property must not quote a value that may be a secret.
type property struct {
	key, value        string
	file              string
	line              int // 0 if the file is JSON
	used              bool
	overridden        bool // overridden is set if the same setting has a different value under another key, which takes precedence.
	ambiguousEncoding bool // ambiguousEncoding is set if the value was read as ISO 8859-1, and would be different if read as UTF-8.
}

func (p *property) errorf(format string, args ...any) error {
	return fmt.Errorf("%s: %s: %s", p.place(), p.key, fmt.Sprintf(format, args...))
}

func (p *property) place() string {
	if p.line == 0 {
		return p.file
	}
	return fmt.Sprintf("%s, line %d", p.file, p.line)
}

// strimziRE matches a Kubernetes resource of Strimzi, or a list of such resources, in YAML or JSON. Without this check, the YAML would be
// parsed as Java properties.
var strimziRE = regexp.MustCompile(`(?m)(?:^[ \t-]*|")apiVersion"?\s*:\s*["']?kafka\.strimzi\.io/`)

// parse detects a file's format from its content, and returns the file's properties in order.
func parse(b []byte) ([]*property, error) {
	text := string(textfile.UTF8(b))
	encodingKnown := len(text) != len(b) // The conversion changes the length only if the file has a byte order mark or is in UTF-16.
	text = strings.TrimSuffix(text, "\x1a")
	switch {
	case strings.ContainsRune(text, 0):
		return nil, errors.New("it is not a text file: give the properties file that names a store, not the store")
	case strimziRE.MatchString(text):
		return nil, errors.New("it is a resource of Strimzi, which keeps logins and certificates in Secrets, " +
			"so it can't be read. Instead of this file, " +
			"give --source and --destination each cluster's bootstrapServers, or a client's properties if it needs TLS or a login, " +
			"and give --topics the topicsPattern")
	case strings.HasPrefix(strings.TrimSpace(text), "{"):
		return connectorJSON(text)
	}
	if entries, isJAAS, err := kafkaClientSection(text); isJAAS {
		return []*property{{key: clientSection, value: entries}}, err
	}
	if props := librdkafkaProperties(text); isLibrdkafkaFile(props) {
		return props, nil
	}
	if encodingKnown {
		return javaProperties(text)
	}
	// Kafka's tools read a properties file as ISO 8859-1. Lockstep must do the same to get the password that works with those tools.
	latin, _ := charmap.ISO8859_1.NewDecoder().String(text) // This can't fail, because every byte is a character in ISO 8859-1.
	props, err := javaProperties(latin)
	if other, _ := javaProperties(text); utf8.ValidString(text) && len(other) == len(props) {
		for i, p := range props {
			p.ambiguousEncoding = p.value != other[i].value
		}
	}
	return props, err
}

func lines(text string) []string {
	return strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text), "\n")
}

const javaSpace = " \t\f"

// javaProperties parses a properties file in the same way as java.util.Properties.load.
func javaProperties(text string) (out []*property, _ error) {
	all := lines(text)
	for i := 0; i < len(all); i++ {
		first := i + 1
		var logical []byte
		for ; i < len(all); i++ {
			line := strings.TrimLeft(all[i], javaSpace)
			if len(logical) == 0 && isBlankOrComment(line) {
				// Java skips such a line, unless it continues a property that has begun on an earlier line.
				break
			}
			logical = append(logical, line...)
			if (len(line)-len(strings.TrimRight(line, `\`)))%2 == 0 {
				break
			}
			logical = logical[:len(logical)-1]
		}
		if len(logical) == 0 {
			continue
		}
		end := 0
		for ; end < len(logical) && !strings.ContainsRune("=:"+javaSpace, rune(logical[end])); end++ {
			if logical[end] == '\\' && end+1 < len(logical) {
				end++
			}
		}
		rest := bytes.TrimLeft(logical[end:], javaSpace)
		if len(rest) > 0 && (rest[0] == '=' || rest[0] == ':') {
			rest = bytes.TrimLeft(rest[1:], javaSpace)
		}
		key, keyOK := unescape(string(logical[:end]))
		value, valueOK := unescape(string(rest))
		if !keyOK || !valueOK {
			return nil, fmt.Errorf(`line %d: \u is not followed by four hexadecimal digits: write a backslash as \\`, first)
		}
		out = append(out, &property{key: key, value: value, line: first})
	}
	return out, nil
}

// isBlankOrComment reports whether a line of a Java properties file, without its leading space, is empty or a comment.
func isBlankOrComment(line string) bool {
	return line == "" || line[0] == '#' || line[0] == '!'
}

func unescape(s string) (_ string, ok bool) {
	var units []uint16 // The text is collected as UTF-16, because two \u escapes may together encode one character.
	for in := []rune(s); len(in) > 0; in = in[1:] {
		r := in[0]
		if r == '\\' && len(in) > 1 {
			in = in[1:]
			r = in[0]
			if r == 'u' {
				unit, err := strconv.ParseUint(string(in[1:min(5, len(in))]), 16, 16)
				if err != nil || len(in) < 5 {
					return "", false
				}
				units = append(units, uint16(unit))
				in = in[4:]
				continue
			}
			if i := strings.IndexRune("tnrf", r); i >= 0 {
				r = rune("\t\n\r\f"[i])
			}
		}
		units = utf16.AppendRune(units, r)
	}
	return string(utf16.Decode(units)), true
}

// librdkafkaProperties parses a properties file as kcat does, without escapes and without continued lines.
func librdkafkaProperties(text string) (out []*property) {
	for i, line := range lines(text) {
		line = strings.TrimSpace(line)
		if line != "" && line[0] != '#' {
			key, value, _ := strings.Cut(line, "=")
			out = append(out, &property{key: strings.TrimSpace(key), value: value, line: i + 1})
		}
	}
	return out
}

// isLibrdkafkaFile reports whether the properties contain a key that is specific to librdkafka, and no key that is specific to Java.
func isLibrdkafkaFile(props []*property) (found bool) {
	for _, p := range props {
		switch p.key {
		case "sasl.jaas.config", "ssl.truststore.location", "clusters":
			return false
		case "metadata.broker.list", "sasl.mechanisms", "sasl.username", "sasl.password", "sasl.oauthbearer.method",
			"sasl.kerberos.principal", "sasl.kerberos.keytab",
			"ssl.ca.location", "ssl.ca.pem", "ssl.certificate.location", "ssl.certificate.pem", "enable.ssl.certificate.verification":
			found = true
		}
	}
	return found
}

// connectorJSON parses a connector's configuration in the JSON formats of the APIs of Kafka Connect and MSK Connect.
func connectorJSON(text string) (out []*property, _ error) {
	var all map[string]json.RawMessage
	err := json.Unmarshal([]byte(text), &all)
	for _, key := range []string{"config", "connectorConfiguration"} {
		if config := all[key]; err == nil && config != nil {
			all = nil
			err = json.Unmarshal(config, &all)
		}
	}
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return nil, fmt.Errorf("line %d: this is not valid JSON", 1+strings.Count(text[:min(int(syntax.Offset), len(text))], "\n"))
	} else if err != nil {
		return nil, errors.New("its config is not a JSON object")
	}
	for key, raw := range all {
		value := string(raw) // A number or a boolean keeps its JSON text as the value.
		_ = json.Unmarshal(raw, &value)
		if string(raw) != "null" {
			out = append(out, &property{key: key, value: value})
		}
	}
	return out, nil
}
