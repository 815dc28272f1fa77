package clientfile

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"

	krbcredentials "github.com/jcmturner/gokrb5/v8/credentials"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// credentialReader looks up the SASL credentials in a Kafka client's configuration. It searches both the options of the JAAS entry and the
// sasl.* properties, which librdkafka and newer Java clients use instead.
type credentialReader struct {
	*settingsReader
	jaas
	entry *property // the property that holds the JAAS entry (sasl.jaas.config, or the section of a JAAS file), or nil
}

func newCredentialReader(r *settingsReader, mechanism string) *credentialReader {
	// As in Kafka, sasl.jaas.config takes precedence over a JAAS file. The JAAS file is then listed in the warning about untranslated
	// settings.
	c := &credentialReader{settingsReader: r, entry: r.find("sasl.jaas.config")}
	parse := parseJAAS
	if c.entry == nil {
		c.entry = r.find(clientSection)
		parse = func(text string) (jaas, error) { return parseSection(text, mechanism) }
	}
	if c.entry == nil {
		return c
	}
	var err error
	c.jaas, err = parse(c.entry.value)
	if err != nil {
		// A config provider's variable may expand to more than one value, so the entry is parsed again with its variables replaced.
		c.jaas, err = parse(r.resolve(c.entry, c.entry.value))
	}
	if err != nil {
		r.fail(c.entry.errorf("%v", err))
	}
	return c
}

// take looks up the names in order, each as a sasl.* property and as a JAAS option. It returns the first value that is set, and the
// property that contains this value. All the names are marked as used.
func (c *credentialReader) take(names ...string) (raw string, from *property) {
	for _, name := range slices.Backward(names) {
		if value, ok := c.options[name]; ok {
			raw, from = value, c.entry
			delete(c.options, name)
		}
		if p := c.settings[name]; p != nil && strings.HasPrefix(name, "sasl.") {
			raw = p.value
			from = p
			p.used = true
		}
	}
	return raw, from
}

// resolve replaces the config providers' variables in raw. If raw is a JAAS option, resolve also decodes the escapes in the variables'
// values, because Kafka replaces the variables before it parses the JAAS entry.
func (c *credentialReader) resolve(p *property, raw string) string {
	if p != c.entry {
		return c.settingsReader.resolve(p, raw)
	}
	return c.resolveAs(p, raw, func(value string) string { return unquoteJAAS(`"` + value + `"`) })
}

func (c *credentialReader) text(names ...string) string {
	raw, from := c.take(names...)
	return c.resolve(from, raw)
}

func (c *credentialReader) file(names ...string) string {
	raw, from := c.take(names...)
	return c.absolute(from, c.resolve(from, raw))
}

// shellVariable matches a value of the form ${NAME}, which a shell or a template was probably meant to replace.
var shellVariable = regexp.MustCompile(`^\$\{\w+\}$`)

// translateSecret translates a password or a client secret. If the user's file refers to an environment variable for the secret,
// translateSecret normally returns the variable's name as env. Otherwise it adds the secret to Secrets, and returns the secret's name as
// file.
func (c *Cluster) translateSecret(from *credentialReader, name string, names ...string) (file, env string) {
	raw, p := from.take(names...)
	// Lockstep can normally read the secret from the same environment variable as the client. The exception is a JAAS option whose variable
	// contains a backslash. Kafka decodes the backslash as an escape, but Lockstep would treat it as part of the secret.
	env = from.envName(raw)
	if env != "" && (p != from.entry || !strings.Contains(os.Getenv(env), `\`)) {
		return "", env
	}
	value := from.resolve(p, raw)
	if value != strings.TrimSpace(value) {
		from.fail(p.errorf("the %s begins or ends with white space, which Lockstep drops from a file: "+
			"change it, or refer to it as ${env:NAME} with Kafka's EnvVarConfigProvider", name))
	}
	if shellVariable.MatchString(value) {
		c.warn("The %s has the form ${NAME}, and is kept as that text, as Kafka's clients do. For an environment variable, write ${env:NAME}, "+
			"and add config.providers=env with Kafka's EnvVarConfigProvider", name)
	}
	return c.addSecret(name, value), ""
}

// translateSASL translates the client's SASL settings. The argument protocol is the property that requires SASL, and errors refer to that
// property.
func (c *Cluster) translateSASL(r *settingsReader, protocol *property) {
	s := &c.Login.SASL
	handler := r.get("sasl.login.callback.handler.class", "sasl.client.callback.handler.class")
	s.Mechanism = strings.ToUpper(r.get("sasl.mechanism", "sasl.mechanisms"))
	from := newCredentialReader(r, s.Mechanism)
	switch {
	case strings.HasPrefix(handler, "software.amazon.msk."):
		// With Amazon MSK's callback handler, OAUTHBEARER is the same IAM login as AWS_MSK_IAM, and uses the same port.
		s.Mechanism = "AWS_MSK_IAM"
	case s.Mechanism == "" && (strings.HasSuffix(from.module, "Krb5LoginModule") || r.settings["sasl.kerberos.principal"] != nil):
		s.Mechanism = "GSSAPI"
	}
	switch s.Mechanism {
	case "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512":
		s.Username = from.text("username", "sasl.username")
		s.PasswordFile, s.PasswordEnv = c.translateSecret(from, "password", "password", "sasl.password")
		if s.Username == "" || s.PasswordFile+s.PasswordEnv == "" {
			r.fail(protocol.errorf("%s needs a user and a password: add sasl.jaas.config, or give the flag once more, with your JAAS file",
				s.Mechanism))
		}
		if strings.EqualFold(from.text("tokenauth"), "true") {
			r.fail(from.entry.errorf("Lockstep can't log in with a delegation token, which would also expire: give it a user"))
		}
	case "OAUTHBEARER":
		c.translateOAuth(from, protocol)
	case "AWS_MSK_IAM":
		c.translateAWS(from)
	case "GSSAPI":
		c.translateKerberos(from, protocol)
	case "":
		r.fail(protocol.errorf("it asks for a login, but sasl.mechanism is missing: give a file that has it"))
	default:
		r.fail(r.find("sasl.mechanism", "sasl.mechanisms").errorf("Lockstep has no mechanism %.40q", s.Mechanism))
	}
	if len(from.options) > 0 {
		c.warn("These options of sasl.jaas.config are not carried over: %s", strings.Join(slices.Sorted(maps.Keys(from.options)), ", "))
	}
}

// translateOAuth translates the settings for OAUTHBEARER. It supports the keys of Apache Kafka, Strimzi and librdkafka.
func (c *Cluster) translateOAuth(from *credentialReader, protocol *property) {
	const own = "sasl.oauthbearer."
	o := &c.Login.SASL.OAuth
	// These two keys need no translation. For example, Lockstep's login tries the credentials both with and without URL encoding. Looking
	// the keys up keeps them out of the warning about untranslated settings, unless the method is not oidc.
	from.find(own+"method", own+"header.urlencode")
	o.TokenURL = from.text(own+"token.endpoint.url", "oauth.token.endpoint.uri")
	o.TokenFile = from.file("oauth.access.token.location")
	if u, err := url.Parse(o.TokenURL); err == nil && u.Scheme == "file" {
		o.TokenURL = ""
		o.TokenFile = from.absolute(protocol, cmp.Or(u.Path, u.Opaque))
	}
	o.Extensions = extensions(from)
	switch {
	case o.TokenFile != "":
		o.TokenURL = ""
		return
	case o.TokenURL == "":
		from.fail(protocol.errorf("OAUTHBEARER needs %stoken.endpoint.url, because Lockstep can't run a Java class that makes tokens: "+
			"name an endpoint, or a token's file as file:PATH", own))
	}
	o.ClientID = from.text(own+"client.credentials.client.id", "clientId", "oauth.client.id", own+"client.id")
	o.ClientSecretFile, o.ClientSecretEnv = c.translateSecret(from, "client-secret", own+"client.credentials.client.secret",
		"clientSecret", "oauth.client.secret", own+"client.secret")
	o.Scope = from.text(own+"scope", "scope", "oauth.scope")
	o.Audience = from.text("oauth.audience")
	o.CAFile = c.endpointAuthorities(from)
}

func extensions(from *credentialReader) map[string]string {
	out := map[string]string{}
	for _, option := range slices.Collect(maps.Keys(from.options)) {
		for _, prefix := range []string{"extension_", "oauth.sasl.extension."} {
			if name, ok := strings.CutPrefix(option, prefix); ok {
				out[name] = from.text(option)
			}
		}
	}
	for _, pair := range list(from.get("sasl.oauthbearer.extensions")) {
		name, value, _ := strings.Cut(pair, "=")
		out[name] = value
	}
	if len(out) == 0 {
		return nil
	}
	return out
}

func (c *Cluster) translateAWS(from *credentialReader) {
	c.Login.SASL.AWS.Profile = from.text("awsProfileName")
	if from.text("awsRoleArn") != "" {
		c.warn("awsRoleArn is not carried over, so Lockstep logs in with this machine's own AWS identity. " +
			"To assume the role, name a profile that has it in sasl.aws.profile")
	}
}

func (c *Cluster) translateKerberos(from *credentialReader, protocol *property) {
	s := &c.Login.SASL
	noKeytab := strings.EqualFold(from.text("useKeyTab"), "false")
	from.take("storeKey", "useTicketCache", "doNotPrompt", "renewTGT", "renewTicket")
	s.Username = from.text("principal", "sasl.kerberos.principal")
	if service := from.text("serviceName", "sasl.kerberos.service.name"); service != "kafka" {
		s.Kerberos.Service = service
	}
	cache := from.text("ticketCache")
	keytab, p := from.take("keyTab", "sasl.kerberos.keytab")
	if !noKeytab {
		s.Kerberos.KeytabFile = from.absolute(p, trimFilePrefix(from.resolve(p, keytab)))
	}
	if s.Kerberos.KeytabFile == "" {
		cache = trimFilePrefix(cmp.Or(cache, os.Getenv("KRB5CCNAME"), fmt.Sprint("/tmp/krb5cc_", os.Getuid())))
		s.Kerberos.TicketCacheFile = from.absolute(protocol, cache)
		s.Username = cmp.Or(s.Username, ticketCachePrincipal(s.Kerberos.TicketCacheFile))
		c.warn("Lockstep logs in with the tickets in sasl.kerberos.ticket_cache_file, so something must renew them. A keytab needs no such care")
	}
	if s.Username == "" {
		from.fail(protocol.errorf(`GSSAPI needs a principal: add principal="NAME@REALM" to sasl.jaas.config, or give the flag once more, with your JAAS file`))
	}
}

// trimFilePrefix removes the prefix "FILE:" from the name of a keytab or a ticket cache, which leaves the path.
func trimFilePrefix(name string) string {
	if kind, path, ok := strings.Cut(name, ":"); ok && strings.EqualFold(kind, "FILE") {
		return path
	}
	return name
}

// ticketCachePrincipal returns the principal of a ticket cache, or "" if the cache can't be read. Java logs in as this principal if the
// JAAS entry doesn't give a principal.
func ticketCachePrincipal(path string) (principal string) {
	// gokrb5 can panic on a damaged file, because it doesn't check the lengths in the file. It can also read up to the slice's capacity, so
	// the slice is clipped.
	defer func() { _ = recover() }()
	var cache krbcredentials.CCache
	if b, err := config.ReadFile(path); err != nil || cache.Unmarshal(slices.Clip(b)) != nil {
		return ""
	}
	return cache.GetClientPrincipalName().PrincipalNameString() + "@" + cache.GetClientRealm()
}
