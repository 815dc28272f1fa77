package clientfile

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
)

// settings is a map of the properties from a Kafka client's configuration files, by key. Several maps may share one property under
// different keys, for example with and without a prefix.
type settings map[string]*property

func load(path string) (settings, error) {
	b, err := config.ReadFile(path)
	if perr, ok := errors.AsType[*fs.PathError](err); ok {
		err = perr.Err
	}
	var props []*property
	if err == nil {
		props, err = parse(b)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return index(path, props), nil
}

func index(path string, props []*property) settings {
	s := settings{}
	for _, p := range props {
		p.file = path
		// Kafka trims each value. If a key occurs twice, Kafka uses the last value.
		p.value = strings.TrimFunc(p.value, func(r rune) bool { return r <= ' ' })
		s[p.key] = p
	}
	return s
}

// under returns the properties whose keys have one of the prefixes, with the prefix removed from each key. If two keys then become equal,
// the later prefix takes precedence.
func (s settings) under(prefixes ...string) settings {
	out := settings{}
	for _, prefix := range prefixes {
		for key, p := range s {
			if rest, ok := strings.CutPrefix(key, prefix); ok {
				out[rest] = p
			}
		}
	}
	return out
}

// find returns the property of the first key that is set, or nil. It marks the properties of all the keys as used.
func (s settings) find(keys ...string) (first *property) {
	for _, key := range keys {
		if p := s[key]; p != nil {
			p.used = true
			first = cmp.Or(first, p)
		}
	}
	return first
}

// first looks up a setting that has several alternative keys. It returns the property of the first key that is set, or nil. If a later key
// is set to a different value, that value is ignored. Its property is then marked as overridden, so that the warning about untranslated
// settings lists it.
func (s settings) first(keys ...string) *property {
	first := s.find(keys...)
	for _, key := range keys {
		if p := s[key]; p != nil && p.value != first.value && p.value != "" {
			p.overridden = true
		}
	}
	return first
}

// list splits a value as Kafka splits a list.
func list(value string) (out []string) {
	for item := range strings.SplitSeq(value, ",") {
		item = strings.TrimSpace(item)
		if item != "" {
			out = append(out, item)
		}
	}
	return out
}

var keyRE = regexp.MustCompile(`^[A-Za-z][\w>-]*(?:\.[\w>-]+)*$`)

// name returns the text by which a message refers to the property. That is the key, or the file and the line if the key may be a piece of a
// secret. Such a key arises if a password or a private key spans several lines, and a line lacks the final backslash.
func (p *property) name() string {
	// A piece of a secret is parsed as a key without a value, or as a key whose value is the "=" of base64 padding. This can't happen in
	// JSON.
	ofJSON := p.line == 0
	if ofJSON || (p.value != "" && p.value[0] != '=') {
		if keyRE.MatchString(p.key) && len(p.key) < 100 {
			return p.key
		}
	}
	return p.place()
}

// supportedValues returns a regular expression for the values of a Kafka client's setting that Lockstep supports. With such a value,
// Lockstep behaves as the client would. The result is nil for most keys. An expression exists only where Lockstep has no equivalent
// setting, or can't express every value.
func supportedValues(key string) *regexp.Regexp {
	for end, values := range map[string]string{
		"store.type":                          `(?i)JKS|JCEKS|PKCS12|PEM`, // Lockstep detects a store's type from its content.
		"ssl.protocol":                        `TLS|TLSv1\.3`,
		"ssl.enabled.protocols":               `TLSv1\.3|TLSv1\.2\s*,\s*TLSv1\.3|TLSv1\.3\s*,\s*TLSv1\.2`,
		"callback.handler.class":              `(org\.apache\.kafka|software\.amazon\.msk|io\.strimzi\.kafka\.oauth)\..*`,
		"sasl.oauthbearer.method":             `(?i)oidc`,
		"enable.ssl.certificate.verification": `(?i)true|false`,
		"sync.topic.acls.enabled":             `(?i)true|false`,
	} {
		if strings.HasSuffix(key, end) {
			return regexp.MustCompile(`^(?:` + values + `)$`)
		}
	}
	return nil
}

// isTranslated reports whether the property has the same effect in Lockstep as in the client.
func (p *property) isTranslated() bool {
	if values := supportedValues(p.key); values != nil {
		return p.used && (values.MatchString(p.value) || variableRE.MatchString(p.value))
	}
	return p.used && !p.overridden
}

// untranslatedWarning returns one warning that lists the properties that have no effect in Lockstep, or nil if there are none.
func (s settings) untranslatedWarning() []string {
	var names []string
	byPlace := func(a, b *property) int { return cmp.Or(a.line-b.line, cmp.Compare(a.key, b.key)) }
	for _, p := range slices.SortedFunc(maps.Values(s), byPlace) {
		if !p.isTranslated() {
			names = append(names, p.name())
		}
	}
	if len(names) == 0 {
		return nil
	}
	// The warning lists at most this many keys. The limit is high, because a connector's tuning alone can have 50 keys.
	const most = 500
	if len(names) > most {
		names = append(names[:most], fmt.Sprintf("and %d more", len(names)-most))
	}
	return []string{"These settings are not carried over: " + strings.Join(names, ", ")}
}

// settingsReader looks up values in a Kafka client's properties, and replaces the variables of config providers in them. It stores the
// first error, so that the caller can check for errors once at the end.
type settingsReader struct {
	settings
	providers map[string]string // the class of each config provider
	err       error
}

func newSettingsReader(s, whole settings) *settingsReader {
	r := &settingsReader{settings: s, providers: map[string]string{}}
	if p := whole.find("config.providers"); p != nil {
		for _, name := range list(p.value) {
			// If the file doesn't give the provider's class, the provider's name is used instead. A connector's file has no classes,
			// because Kafka Connect keeps them in the worker's file.
			r.providers[name] = name
			if class := whole.find("config.providers." + name + ".class"); class != nil {
				r.providers[name] = class.value
			}
		}
	} else if whole["connector.class"] != nil {
		r.providers = map[string]string{"file": "file", "dir": "dir", "directory": "dir", "env": "env"}
	}
	return r
}

func (r *settingsReader) fail(err error) { r.err = cmp.Or(r.err, err) }

// get returns the value of the first key that is set, with its variables replaced, or "".
func (r *settingsReader) get(keys ...string) string {
	p := r.first(keys...)
	if p == nil {
		return ""
	}
	return r.resolve(p, p.value)
}

// variableRE matches ${provider:path:key} and ${provider:key} (KIP-297).
var variableRE = regexp.MustCompile(`\$\{([^}:]*):(?:([^}:]*):)?([^}]*)\}`)

// maxVariables limits the number of config providers' variables in one value. It thereby limits the number of files that Lockstep reads for
// that value.
const maxVariables = 16

// resolve replaces the config providers' variables in text, which is a part of p's value. As in Kafka, a variable with an unknown provider
// is left unchanged.
func (r *settingsReader) resolve(p *property, text string) string {
	return r.resolveAs(p, text, func(value string) string { return value })
}

// resolveAs is like resolve, but converts each variable's value with the function read.
func (r *settingsReader) resolveAs(p *property, text string, read func(string) string) string {
	count := 0
	return variableRE.ReplaceAllStringFunc(text, func(variable string) string {
		m := variableRE.FindStringSubmatch(variable)
		class, known := r.providers[m[1]]
		if !known || r.err != nil {
			return variable
		}
		value := ""
		err := fmt.Errorf("one value may have at most %d variables", maxVariables)
		count++
		if count <= maxVariables {
			value, err = providerValue(class, m[2], m[3])
		}
		if err != nil {
			// The error shows only the provider's name, because the rest of the variable may be a pasted secret.
			r.fail(p.errorf("${%s:…}: %v", m[1], err))
		}
		return read(value)
	})
}

func providerKind(class string) string {
	return strings.ToLower(strings.TrimSuffix(class[strings.LastIndex(class, ".")+1:], "ConfigProvider"))
}

func providerValue(class, path, key string) (string, error) {
	switch providerKind(class) {
	case "env", "envvar":
		if value, ok := os.LookupEnv(key); ok {
			return value, nil
		}
		return "", errors.New("the environment variable is not set")
	case "dir", "directory":
		path = filepath.Join(path, key)
		b, err := config.ReadFile(path)
		return strings.TrimRight(string(b), "\r\n"), textfile.RedactPath(path, err)
	case "file":
		b, err := config.ReadFile(path)
		if err != nil {
			return "", textfile.RedactPath(path, err)
		}
		props, err := javaProperties(string(b)) // Kafka's FileConfigProvider reads its file as UTF-8.
		for _, p := range slices.Backward(props) {
			if p.key == key {
				return p.value, nil
			}
		}
		return "", cmp.Or(err, errors.New("the file has no such key"))
	}
	return "", fmt.Errorf("only Kafka's own providers for files, directories and the environment can be read, not %s: "+
		"give a copy of the file with the value in it", class)
}

// envName returns the name of an environment variable if the whole text is one reference to that variable, such as ${env:NAME}. Otherwise
// it returns "".
func (r *settingsReader) envName(text string) string {
	if m := variableRE.FindStringSubmatch(text); m != nil && m[0] == text && strings.HasPrefix(providerKind(r.providers[m[1]]), "env") {
		return m[3]
	}
	return ""
}

// path returns the value of the first key that is set, converted to an absolute path. It returns "" if no key is set.
func (r *settingsReader) path(keys ...string) string {
	if p := r.first(keys...); p != nil {
		return r.absolute(p, r.resolve(p, p.value))
	}
	return ""
}

// absolute makes a path absolute. It looks for the file first in the working directory, as Kafka's clients do, and then in the folder of
// the file that contains the property p.
func (r *settingsReader) absolute(p *property, path string) string {
	if path == "" {
		return ""
	}
	if beside := filepath.Join(filepath.Dir(p.file), path); !filepath.IsAbs(path) && !exists(path) && exists(beside) {
		path = beside
	}
	path, err := filepath.Abs(path)
	if err != nil {
		r.fail(p.errorf("%v", err))
	}
	return path
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
