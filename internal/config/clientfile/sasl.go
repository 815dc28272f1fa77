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

// credentials joins the options of a JAAS entry with the properties that librdkafka and newer Java clients have instead.
type credentials struct {
	*reader
	jaas
	entry *property // sasl.jaas.config or the section of a JAAS file, or nil
}

func newCredentials(r *reader, mechanism string) *credentials {
	// As in Kafka, the property wins over a JAAS file, which then shows among what is not carried over.
	c := &credentials{reader: r, entry: r.find("sasl.jaas.config")}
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
	if err != nil { // a variable may stand for more than one value
		c.jaas, err = parse(r.resolve(c.entry, c.entry.value))
	}
	if err != nil {
		r.fail(c.entry.bad("%v", err))
	}
	return c
}

// take returns the first of some names that is a property or an option, with the property that holds it.
func (c *credentials) take(names ...string) (raw string, from *property) {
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

// resolve undoes the escapes in what a provider puts into an option. Kafka puts it in first, and parses the entry afterwards.
func (c *credentials) resolve(p *property, raw string) string {
	if p != c.entry {
		return c.reader.resolve(p, raw)
	}
	return c.resolveAs(p, raw, func(value string) string { return jaasText(`"` + value + `"`) })
}

func (c *credentials) text(names ...string) string {
	raw, from := c.take(names...)
	return c.resolve(from, raw)
}

func (c *credentials) file(names ...string) string {
	raw, from := c.take(names...)
	return c.absolute(from, c.resolve(from, raw))
}

// shellVariable matches what a shell or a template was meant to replace.
var shellVariable = regexp.MustCompile(`^\$\{\w+\}$`)

// secret returns the name of a new secret, or that of the environment variable in which the user keeps it.
func (c *Cluster) secret(from *credentials, name string, names ...string) (file, env string) {
	raw, p := from.take(names...)
	// Lockstep would take the escapes in a variable for a part of the secret.
	env = from.envName(raw)
	if env != "" && (p != from.entry || !strings.Contains(os.Getenv(env), `\`)) {
		return "", env
	}
	value := from.resolve(p, raw)
	if value != strings.TrimSpace(value) {
		from.fail(p.bad("the %s begins or ends with white space, which Lockstep drops from a file: "+
			"change it, or refer to it as ${env:NAME} with Kafka's EnvVarConfigProvider", name))
	}
	if shellVariable.MatchString(value) {
		c.note("The %s has the form ${NAME}, and is kept as that text, as Kafka's clients do. For an environment variable, write ${env:NAME}, "+
			"and add config.providers=env with Kafka's EnvVarConfigProvider", name)
	}
	return c.keep(name, value), ""
}

// sasl translates the login that the property protocol asks for.
func (c *Cluster) sasl(r *reader, protocol *property) {
	s := &c.Login.SASL
	handler := r.get("sasl.login.callback.handler.class", "sasl.client.callback.handler.class")
	s.Mechanism = strings.ToUpper(r.get("sasl.mechanism", "sasl.mechanisms"))
	from := newCredentials(r, s.Mechanism)
	switch {
	case strings.HasPrefix(handler, "software.amazon.msk."): // its OAUTHBEARER is the same login at the same port
		s.Mechanism = "AWS_MSK_IAM"
	case s.Mechanism == "" && (strings.HasSuffix(from.module, "Krb5LoginModule") || r.settings["sasl.kerberos.principal"] != nil):
		s.Mechanism = "GSSAPI"
	}
	switch s.Mechanism {
	case "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512":
		s.Username = from.text("username", "sasl.username")
		s.PasswordFile, s.PasswordEnv = c.secret(from, "password", "password", "sasl.password")
		if s.Username == "" || s.PasswordFile+s.PasswordEnv == "" {
			r.fail(protocol.bad("%s needs a user and a password: add sasl.jaas.config, or give the flag once more, with your JAAS file",
				s.Mechanism))
		}
		if strings.EqualFold(from.text("tokenauth"), "true") {
			r.fail(from.entry.bad("Lockstep can't log in with a delegation token, which would also expire: give it a user"))
		}
	case "OAUTHBEARER":
		c.oauth(from, protocol)
	case "AWS_MSK_IAM":
		c.aws(from)
	case "GSSAPI":
		c.kerberos(from, protocol)
	case "":
		r.fail(protocol.bad("it asks for a login, but sasl.mechanism is missing: give a file that has it"))
	default:
		r.fail(r.find("sasl.mechanism", "sasl.mechanisms").bad("Lockstep has no mechanism %.40q", s.Mechanism))
	}
	if len(from.options) > 0 {
		c.note("These options of sasl.jaas.config are not carried over: %s", strings.Join(slices.Sorted(maps.Keys(from.options)), ", "))
	}
}

// oauth knows the names of Apache Kafka, Strimzi and librdkafka.
func (c *Cluster) oauth(from *credentials, protocol *property) {
	const own = "sasl.oauthbearer."
	o := &c.Login.SASL.OAuth
	from.find(own+"method", own+"header.urlencode") // the login tries both ways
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
		from.fail(protocol.bad("OAUTHBEARER needs %stoken.endpoint.url, because Lockstep can't run a Java class that makes tokens: "+
			"name an endpoint, or a token's file as file:PATH", own))
	}
	o.ClientID = from.text(own+"client.credentials.client.id", "clientId", "oauth.client.id", own+"client.id")
	o.ClientSecretFile, o.ClientSecretEnv = c.secret(from, "client-secret", own+"client.credentials.client.secret",
		"clientSecret", "oauth.client.secret", own+"client.secret")
	o.Scope = from.text(own+"scope", "scope", "oauth.scope")
	o.Audience = from.text("oauth.audience")
	o.CAFile = c.endpointAuthorities(from)
}

func extensions(from *credentials) map[string]string {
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

func (c *Cluster) aws(from *credentials) {
	c.Login.SASL.AWS.Profile = from.text("awsProfileName")
	if from.text("awsRoleArn") != "" {
		c.note("awsRoleArn is not carried over, so Lockstep logs in with this machine's own AWS identity. " +
			"To assume the role, name a profile that has it in sasl.aws.profile")
	}
}

func (c *Cluster) kerberos(from *credentials, protocol *property) {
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
		s.Kerberos.KeytabFile = from.absolute(p, withoutType(from.resolve(p, keytab)))
	}
	if s.Kerberos.KeytabFile == "" {
		cache = withoutType(cmp.Or(cache, os.Getenv("KRB5CCNAME"), fmt.Sprint("/tmp/krb5cc_", os.Getuid())))
		s.Kerberos.TicketCacheFile = from.absolute(protocol, cache)
		s.Username = cmp.Or(s.Username, holderOf(s.Kerberos.TicketCacheFile))
		c.note("Lockstep logs in with the tickets in sasl.kerberos.ticket_cache_file, so something must renew them. A keytab needs no such care")
	}
	if s.Username == "" {
		from.fail(protocol.bad(`GSSAPI needs a principal: add principal="NAME@REALM" to sasl.jaas.config, or give the flag once more, with your JAAS file`))
	}
}

// withoutType returns the path in the name of a keytab or a ticket cache.
func withoutType(name string) string {
	if kind, path, ok := strings.Cut(name, ":"); ok && strings.EqualFold(kind, "FILE") {
		return path
	}
	return name
}

// holderOf returns the principal of a ticket cache, as whom Java logs in if its entry names none, or "".
func holderOf(path string) (principal string) {
	defer func() { _ = recover() }() // gokrb5 trusts the lengths in what it reads, up to a slice's capacity
	var cache krbcredentials.CCache
	if b, err := config.ReadFile(path); err != nil || cache.Unmarshal(slices.Clip(b)) != nil {
		return ""
	}
	return cache.GetClientPrincipalName().PrincipalNameString() + "@" + cache.GetClientRealm()
}
