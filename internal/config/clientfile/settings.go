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

// settings are properties by key. Several may share a property under different keys.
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
		// Kafka trims each value, and the last of two equal keys counts.
		p.value = strings.TrimFunc(p.value, func(r rune) bool { return r <= ' ' })
		s[p.key] = p
	}
	return s
}

// under returns the properties that have one of the prefixes, without it. A later prefix wins.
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

// find returns the property of the first key that is there, or nil. All of the keys count as used.
func (s settings) find(keys ...string) (first *property) {
	for _, key := range keys {
		if p := s[key]; p != nil {
			p.used = true
			first = cmp.Or(first, p)
		}
	}
	return first
}

// first is find for keys that are names of the same setting. It notes which of them give way to another value.
func (s settings) first(keys ...string) *property {
	first := s.find(keys...)
	for _, key := range keys {
		if p := s[key]; p != nil && p.value != first.value && p.value != "" {
			p.beaten = true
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

// name returns what a message calls the property: its key, or its file and line if the key may be a piece of a secret. That happens
// when a password or a private key spans several lines, and one of them lacks the backslash that continues it.
func (p *property) name() string {
	// Such a piece reads as a key without a value, or with the = of base64's padding as the value. JSON has no such pieces.
	ofJSON := p.line == 0
	if ofJSON || (p.value != "" && p.value[0] != '=') {
		if keyRE.MatchString(p.key) && len(p.key) < 100 {
			return p.key
		}
	}
	return p.place()
}

// honoured has the values with which Lockstep behaves as a client would, for the keys that are read although Lockstep has no
// setting for them, or not for every value.
func honoured(key string) *regexp.Regexp {
	for end, values := range map[string]string{
		"store.type":                          `(?i)JKS|JCEKS|PKCS12|PEM`, // a store's content tells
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

// carried reports whether a property has its effect in Lockstep too.
func (p *property) carried() bool {
	if values := honoured(p.key); values != nil {
		return p.used && (values.MatchString(p.value) || variableRE.MatchString(p.value))
	}
	return p.used && !p.beaten
}

// unused returns a sentence that names the properties that are not carried over, if there are any.
func (s settings) unused() []string {
	var names []string
	byPlace := func(a, b *property) int { return cmp.Or(a.line-b.line, cmp.Compare(a.key, b.key)) }
	for _, p := range slices.SortedFunc(maps.Values(s), byPlace) {
		if !p.carried() {
			names = append(names, p.name())
		}
	}
	if len(names) == 0 {
		return nil
	}
	const most = 500 // a connector's tuning alone can have 50
	if len(names) > most {
		names = append(names[:most], fmt.Sprintf("and %d more", len(names)-most))
	}
	return []string{"These settings are not carried over: " + strings.Join(names, ", ")}
}

// reader reads values until the first error, which it keeps.
type reader struct {
	settings
	providers map[string]string // the class of each config provider
	err       error
}

func newReader(s, whole settings) *reader {
	r := &reader{settings: s, providers: map[string]string{}}
	if p := whole.find("config.providers"); p != nil {
		for _, name := range list(p.value) {
			r.providers[name] = name // Connect keeps the classes in the worker's file
			if class := whole.find("config.providers." + name + ".class"); class != nil {
				r.providers[name] = class.value
			}
		}
	} else if whole["connector.class"] != nil {
		r.providers = map[string]string{"file": "file", "dir": "dir", "directory": "dir", "env": "env"}
	}
	return r
}

func (r *reader) fail(err error) { r.err = cmp.Or(r.err, err) }

// get returns the value of the first key that is there, or "".
func (r *reader) get(keys ...string) string {
	p := r.first(keys...)
	if p == nil {
		return ""
	}
	return r.resolve(p, p.value)
}

// variableRE matches ${provider:path:key} and ${provider:key} (KIP-297).
var variableRE = regexp.MustCompile(`\$\{([^}:]*):(?:([^}:]*):)?([^}]*)\}`)

// maxVariables bounds the files that one value makes Lockstep read.
const maxVariables = 16

// resolve replaces the variables in a part of p's value. As in Kafka, one without a provider stays text.
func (r *reader) resolve(p *property, text string) string {
	return r.resolveAs(p, text, func(value string) string { return value })
}

// resolveAs passes each variable's value through read.
func (r *reader) resolveAs(p *property, text string, read func(string) string) string {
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
			value, err = provide(class, m[2], m[3])
		}
		if err != nil {
			r.fail(p.bad("${%s:…}: %v", m[1], err)) // The rest may be a secret that was pasted there.
		}
		return read(value)
	})
}

func providerKind(class string) string {
	return strings.ToLower(strings.TrimSuffix(class[strings.LastIndex(class, ".")+1:], "ConfigProvider"))
}

func provide(class, path, key string) (string, error) {
	switch providerKind(class) {
	case "env", "envvar":
		if value, ok := os.LookupEnv(key); ok {
			return value, nil
		}
		return "", errors.New("the environment variable is not set")
	case "dir", "directory":
		path = filepath.Join(path, key)
		b, err := config.ReadFile(path)
		return strings.TrimRight(string(b), "\r\n"), textfile.Unnamed(path, err)
	case "file":
		b, err := config.ReadFile(path)
		if err != nil {
			return "", textfile.Unnamed(path, err)
		}
		props, err := javaProperties(string(b)) // this provider reads UTF-8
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

// envName returns the name of an environment variable if text is nothing but a reference to it.
func (r *reader) envName(text string) string {
	if m := variableRE.FindStringSubmatch(text); m != nil && m[0] == text && strings.HasPrefix(providerKind(r.providers[m[1]]), "env") {
		return m[3]
	}
	return ""
}

// path returns the absolute path that the first of some keys names, or "".
func (r *reader) path(keys ...string) string {
	if p := r.first(keys...); p != nil {
		return r.absolute(p, r.resolve(p, p.value))
	}
	return ""
}

// absolute looks for a file in the working directory, as Kafka's clients do, and then beside the file that names it.
func (r *reader) absolute(p *property, path string) string {
	if path == "" {
		return ""
	}
	if beside := filepath.Join(filepath.Dir(p.file), path); !filepath.IsAbs(path) && !exists(path) && exists(beside) {
		path = beside
	}
	path, err := filepath.Abs(path)
	if err != nil {
		r.fail(p.bad("%v", err))
	}
	return path
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
