// Package krb5conf reads a krb5.conf as Java does, and passes on only the settings that gokrb5 understands. gokrb5's own parser rejects the
// whole file if one value is unknown, and doesn't read included files.
package krb5conf

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode"

	krbconfig "github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/textfile"
)

// Config holds the Kerberos settings from a krb5.conf and from the files that it includes.
type Config struct {
	*krbconfig.Config
	// Unread has the errors of included files that could not be read. These errors are not fatal, because a container often has only the
	// main file.
	Unread []error
}

// setting is one NAME = VALUE line of a krb5.conf, together with the section and any braces that enclose the line.
type setting struct {
	in          []string
	name, value string
}

// parser collects the settings of a krb5.conf and of the files that it includes.
type parser struct {
	read     func(path string) ([]byte, error)
	seen     []string
	settings []setting
	unread   []error
}

// Read reads a krb5.conf and the files that it includes.
func Read(path string) (*Config, error) { return read(path, config.ReadFile) }

func read(path string, file func(path string) ([]byte, error)) (*Config, error) {
	p := &parser{read: file}
	if err := p.file(path); err != nil {
		return nil, err
	}
	if len(p.settings)+len(p.unread) == 0 {
		return nil, fmt.Errorf("%s has no settings", path)
	}
	c := &Config{Config: krbconfig.New(), Unread: p.unread}
	c.libDefaults(p.settings)
	for _, s := range p.settings {
		host := strings.ToLower(s.name)
		switch {
		case slices.Equal(s.in, []string{"domain_realm"}):
			c.DomainRealm[host] = cmp.Or(c.DomainRealm[host], s.value)
		case len(s.in) == 2 && s.in[0] == "realms" && strings.EqualFold(s.name, "kdc"):
			c.addKDCs(s.in[1], s.value)
		}
	}
	return c, nil
}

var (
	includeRE  = regexp.MustCompile(`^include(dir)?\s+(.+)`)
	includedRE = regexp.MustCompile(`^(?:[\w-]+|[^.].*\.conf)$`) // excludes the backup files of editors and package managers
	lineEndRE  = regexp.MustCompile(`\r\n?|\n`)
	commentRE  = regexp.MustCompile(`[#;].*`)
)

func (p *parser) file(path string) error {
	if slices.Contains(p.seen, path) {
		return nil
	}
	p.seen = append(p.seen, path)
	b, err := p.read(path)
	if err != nil {
		return err
	}
	var in []string // the section, and the names of the open braces
	var name string // the last setting's name; its opening brace may be on the next line
	for i, line := range lineEndRE.Split(string(textfile.UTF8(b)), -1) {
		line = strings.TrimSpace(commentRE.ReplaceAllString(line, ""))
		before, value, isSetting := strings.Cut(line, "=")
		if isSetting {
			name = strings.TrimSpace(before)
			value = strings.TrimSpace(value)
		}
		switch m := includeRE.FindStringSubmatch(line); {
		case m != nil:
			p.include(m[2], m[1] != "")
		case strings.HasPrefix(line, "["):
			section, _, _ := strings.Cut(line[1:], "]")
			in = []string{strings.ToLower(strings.TrimSpace(section))}
		case line == "" || in == nil:
		case line == "{" || value == "{":
			in = append(slices.Clip(in), name)
		case line[0] == '}' && len(in) > 1:
			in = in[:len(in)-1]
		case isSetting && value != "":
			p.settings = append(p.settings, setting{in, name, strings.Trim(value, `"'`)})
		case !isSetting && slices.Contains([]string{"libdefaults", "realms", "domain_realm"}, in[0]):
			return fmt.Errorf("%s, line %d: this is not NAME = VALUE", path, i+1)
		}
	}
	return nil
}

func (p *parser) include(path string, isDir bool) {
	paths := []string{path}
	if isDir {
		entries, err := os.ReadDir(path)
		paths = nil
		if err != nil {
			p.unread = append(p.unread, err)
		}
		for _, e := range entries {
			if !e.IsDir() && includedRE.MatchString(e.Name()) {
				paths = append(paths, filepath.Join(path, e.Name()))
			}
		}
	}
	for _, path := range paths {
		if err := p.file(path); err != nil {
			p.unread = append(p.unread, err)
		}
	}
}

// libDefaults applies the section "libdefaults". If a setting is repeated, its first value is used. A setting that gokrb5 can't parse keeps
// its default.
func (c *Config) libDefaults(settings []setting) {
	const section = "[libdefaults]\n"
	first := map[string]string{}
	understood := section + "dns_lookup_kdc = true\n" // the default of Java and MIT
	for _, s := range settings {
		name := strings.ToLower(s.name)
		if _, repeated := first[name]; repeated || !slices.Equal(s.in, []string{"libdefaults"}) {
			continue
		}
		first[name] = s.value
		line := name + " = " + s.value + "\n"
		if _, err := krbconfig.NewFromString(section + line); err == nil {
			understood += line
		}
	}
	if parsed, err := krbconfig.NewFromString(understood); err == nil {
		c.LibDefaults = parsed.LibDefaults
	}
	// permitted_enctypes only filters the default encryption types, and doesn't reorder them. The types with SHA-1 stay first, because
	// every broker's JVM supports them.
	permitted := enctypes(cmp.Or(first["permitted_enctypes"], "DEFAULT"))
	asked := func(name string) []int32 {
		if first[name] != "" {
			return enctypes(first[name])
		}
		return slices.DeleteFunc(enctypes("DEFAULT"), func(id int32) bool { return !slices.Contains(permitted, id) })
	}
	c.LibDefaults.DefaultTktEnctypeIDs = asked("default_tkt_enctypes")
	c.LibDefaults.DefaultTGSEnctypeIDs = asked("default_tgs_enctypes")
}

func words(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

// enctypes parses a list of encryption types, and returns the types that gokrb5 supports. As in MIT Kerberos, a word may be a family of
// types, and a leading minus removes types.
func enctypes(list string) (ids []int32) {
	aes := []int32{
		etypeID.AES256_CTS_HMAC_SHA1_96, etypeID.AES128_CTS_HMAC_SHA1_96,
		etypeID.AES256_CTS_HMAC_SHA384_192, etypeID.AES128_CTS_HMAC_SHA256_128,
	}
	families := map[string][]int32{
		"aes": aes, "aes-sha1": aes[:2], "aes-sha2": aes[2:], "des3": {etypeID.DES3_CBC_SHA1_KD}, "rc4": {etypeID.RC4_HMAC},
		"default": slices.Concat(aes, []int32{etypeID.DES3_CBC_SHA1_KD, etypeID.RC4_HMAC}),
	}
	for _, word := range words(strings.ToLower(list)) {
		name := strings.TrimLeft(word, "+-")
		for _, id := range append(slices.Clip(families[name]), etypeID.EtypeSupported(name)) {
			if word[0] == '-' {
				ids = slices.DeleteFunc(ids, func(other int32) bool { return other == id })
			} else if id != 0 && !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
		}
	}
	return ids
}

func (c *Config) addKDCs(realm, list string) {
	i := slices.IndexFunc(c.Realms, func(r krbconfig.Realm) bool { return r.Realm == realm })
	if i < 0 {
		i = len(c.Realms)
		c.Realms = append(c.Realms, krbconfig.Realm{Realm: realm})
	}
	for _, address := range words(strings.TrimSuffix(list, "*")) {
		if _, _, err := net.SplitHostPort(address); err != nil {
			address = net.JoinHostPort(strings.Trim(address, "[]"), "88")
		}
		c.Realms[i].KDC = append(c.Realms[i].KDC, address)
	}
}

// KDCs returns the addresses of a realm's key distribution centres, as krb5.conf and its included files list them.
func (c *Config) KDCs(realm string) []string {
	for _, r := range c.Realms {
		if r.Realm == realm {
			return r.KDC
		}
	}
	return nil
}

// RealmOf returns the realm to which the section "domain_realm" maps a host, or "". A domain matches with or without its leading dot.
func (c *Config) RealmOf(host string) string {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	realm := c.DomainRealm[host]
	for realm == "" && host != "" {
		_, host, _ = strings.Cut(host, ".")
		realm = cmp.Or(c.DomainRealm["."+host], c.DomainRealm[host])
	}
	return realm
}
