package logins

import (
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func jaasFiles(t *testing.T, r reader) {
	const (
		plain = "org.apache.kafka.common.security.plain.PlainLoginModule required "
		app   = plain + `username="app" password="secret";`
		old   = plain + `username="old" password="older";`
	)
	me, err := user.Current()
	require.NoError(t, err)
	section := func(entries string) string { return "KafkaClient {\n  " + entries + "\n};\n" }
	ok, no := both("app secret"), both(refused)
	for name, x := range map[string]struct {
		property, file string
		result
	}{
		"a section":                     {"", section(app), ok},
		"one in a comment above":        {"", "/*\n" + section(old) + "*/\n" + section(app), ok},
		"one in a comment below":        {"", section(app) + "/*\n" + section(old) + "*/\n", ok},
		"one in a comment, and no more": {"", "Client { " + app + " };\n/*\n" + section(old) + "*/\n", no},
		"one in line comments":          {"", "// KafkaClient { " + old + " };\n" + section(app), ok},
		"an entry in a comment":         {"", section("/* " + old + " } */ " + app), ok},
		"a comment before the brace":    {"", "KafkaClient // since May\n{ " + app + " };", ok},
		"a comment with #": {
			"", "# for the mirror\n" + section(app), result{ok.want, refused, "JAAS has no such comments, but their meaning is plain"},
		},
		"on one line behind another": {"", "KafkaServer { " + old + " }; KafkaClient { " + app + " };", ok},
		"a name in quotes":           {"", `"KafkaClient" { ` + app + " };", ok},
		"a longer name":              {"", "old.KafkaClient { " + old + " };\n" + section(app), ok},
		"only the broker's section":  {"", "KafkaServer { " + old + " };", no},
		"two sections":               {"", section(old) + section(app), no},
		"two entries":                {"", section(app + "\n" + strings.Replace(app, "app", "other", 1)), ok},
		"an entry of another mechanism": {
			"", section("com.sun.security.auth.module.Krb5LoginModule optional doNotPrompt=true useKeyTab=true;\n" + app), ok,
		},
		"line ends of Windows":        {"", strings.ReplaceAll("// mirror\n"+section(app), "\n", "\r\n"), ok},
		"UTF-8":                       {"", section(plain + `username="app" password="pä€";`), both("app pä€")},
		"signs in a password":         {"", section(plain + `username="app" password="a/*b//c#};\"\\";`), both(`app a/*b//c#};"\`)},
		"words without quotes":        {"", section(plain + `username=app.one password=s*c-r_e$t1;`), both("app.one s*c-r_e$t1")},
		"a system property":           {"", section(plain + `username="${user.name}" password="a${/}b";`), both(me.Username + " a/b")},
		"an unknown system property":  {"", section(plain + `username="app" password="${app.password}";`), no},
		"no semicolon":                {"", section(strings.TrimSuffix(app, ";")), no},
		"the property wins":           {app, section(old), ok},
		"a property with comments":    {"/* " + old + " */ " + app + " // mirror", "", ok},
		"a property in single quotes": {plain + `username='app' password='a"b';`, "", both(`app a"b`)},
		"a property with escapes":     {plain + `username="app" password="a\\\\b\\"c\\101";`, "", both(`app a\b"cA`)},
		"a property with ${}":         {plain + `username="app" password="${user.name}";`, "", both("app ${user.name}")},
		"a property without quotes":   {plain + `username=app password=se.cret-1;`, "", both("app se.cret-1")},
		"a property with two entries": {app + " " + old, "", no},
		"an option twice":             {plain + `username="old" username="app" password="secret";`, "", ok},
	} {
		t.Run(name, func(t *testing.T) {
			lines := []string{"security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN"}
			if x.property != "" {
				lines = append(lines, "sasl.jaas.config="+x.property)
			}
			got, err := r.user(t, properties(t, lines...), write(t, "jaas.conf", x.file))
			x.check(t, r, got, err)
		})
	}
}

func oauthSecrets(t *testing.T, r reader) {
	const secret, encode = "a+b/c=", "sasl.oauthbearer.header.urlencode=true"
	part := func(json string) string { return base64.RawURLEncoding.EncodeToString([]byte(json)) }
	token := part(`{"alg":"RS256"}`) + "." +
		part(fmt.Sprintf(`{"sub":"app","scope":"kafka","exp":%d}`, time.Now().Add(time.Hour).Unix())) + "." + part("signature")
	yes := both("a token")
	for name, x := range map[string]struct {
		wanted, line string // the secret as the endpoint wants it in the header
		secure       bool
		result
	}{
		"an endpoint that doesn't decode": {secret, "", false, yes},
		"an endpoint that decodes":        {url.QueryEscape(secret), encode, false, yes},
		"the same, and no setting":        {url.QueryEscape(secret), "", false, result{yes.want, refused, "Lockstep tries both ways"}},
		"another secret":                  {"other", "", false, both(refused)},
		"a truststore for the endpoint":   {secret, "", true, yes},
	} {
		t.Run(name, func(t *testing.T) {
			endpoint := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", "application/json")
				if id, given, _ := r.BasicAuth(); id != "app" || given != x.wanted || r.FormValue("scope") != "kafka" {
					w.WriteHeader(http.StatusUnauthorized)
					fmt.Fprint(w, `{"error": "invalid_client"}`)
					return
				}
				fmt.Fprintf(w, `{"access_token": %q, "token_type": "Bearer"}`, token)
			}))
			defer endpoint.Close()
			options := `clientId="app" clientSecret="` + secret + `" scope="kafka"`
			if x.secure {
				endpoint.TLS = &tls.Config{Certificates: []tls.Certificate{issue(t, pair(t, "company"), named("localhost"))}}
				endpoint.StartTLS()
				endpoint.URL = strings.Replace(endpoint.URL, "127.0.0.1", "localhost", 1)
				options += ` ssl.truststore.location="` + sample("truststore.p12") + `" ssl.truststore.password="trust-secret"`
			} else {
				endpoint.Start()
			}
			got, err := r.token(t, properties(t, "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=OAUTHBEARER", x.line,
				"sasl.oauthbearer.token.endpoint.url="+endpoint.URL,
				"sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required "+options+";"))
			x.check(t, r, strings.Replace(got, token, yes.want, 1), err)
		})
	}
}

func krb5Files(t *testing.T, r reader) {
	const (
		defaults = "[libdefaults]\n default_realm = A.TEST\n"
		realms   = "[realms]\n A.TEST = {\n  kdc = kdc1.test\n }\n"
		domains  = defaults + realms + "[domain_realm]\n"
	)
	dir := t.TempDir()
	for name, content := range map[string]string{
		"realms.conf":     realms,
		"crypto-policies": "[libdefaults]\npermitted_enctypes = aes\n",
		"realms.rpmsave":  strings.Replace(realms, "kdc1", "old", 1),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
	usual := both("A.TEST at kdc1.test, broker in A.TEST")
	elsewhere := both("A.TEST at kdc1.test, broker in B.TEST")
	two := both("A.TEST at kdc1.test kdc2.test:750, broker in A.TEST")
	for name, x := range map[string]struct {
		text string
		result
	}{
		"the least":                  {defaults + realms, usual},
		"a value that is no boolean": {defaults + " dns_canonicalize_hostname = fallback\n qualify_shortname = \"\"\n" + realms, usual},
		"other spellings": {
			defaults + " renew_lifetime = 1 week\n forwardable = on\n preferred_preauth_types = 17, 16\n" + realms, usual,
		},
		"an included folder": {"includedir " + dir + "/\n" + defaults, usual},
		"an included file":   {"include " + dir + "/realms.conf\n" + defaults, usual},
		"a folder that is missing": {"includedir " + dir + "/absent\n" + defaults + realms, result{
			usual.want, refused, "a container often has only the main file",
		}},
		"a setting twice": {defaults + " default_realm = B.TEST\n" + realms, usual},
		"a section twice": {defaults + realms + "[realms]\n B.TEST = {\n kdc = b.test\n }\n", usual},
		"a realm twice": {
			defaults + realms + " A.TEST = {\n kdc = kdc2.test:750\n }\n", result{two.want, usual.want, "MIT's library tries both too"},
		},
		"two KDCs":           {defaults + strings.Replace(realms, " }", "  kdc = kdc2.test:750\n }", 1), two},
		"two KDCs on a line": {defaults + strings.Replace(realms, "kdc1.test", "kdc1.test kdc2.test:750", 1), two},
		"values in quotes": {
			strings.Replace(defaults, "A.TEST", `"A.TEST"`, 1) + strings.Replace(realms, "kdc1.test", `"kdc1.test"`, 1), usual,
		},
		"a brace on its line": {defaults + strings.Replace(realms, "{", "\n {", 1), usual},
		"braces in a realm": {
			defaults + strings.Replace(realms, "{\n",
				"{\n auth_to_local_names = {\n kdc = nobody\n }\n auth_to_local = RULE:[1:$1@$0](.{2}@A)s/@.*//\n", 1),
			usual,
		},
		"braces in the defaults": {
			"[libdefaults]\n v4_name_convert = {\n host = {\n rcmd = host\n }\n }\n default_realm = A.TEST\n" + realms, usual,
		},
		"comments and Windows": {
			strings.ReplaceAll("# one\n; two\n"+defaults+"#default_realm = B.TEST\n[logging]\n"+realms, "\n", "\r\n"), usual,
		},
		"a line that is broken":  {defaults + " forwardable\n" + realms, both(refused)},
		"a host's realm":         {domains + " b1.kafka.test = B.TEST\n .kafka.test = C.TEST\n", elsewhere},
		"a domain's realm":       {domains + " .test = C.TEST\n .kafka.test = B.TEST\n", elsewhere},
		"a domain without a dot": {domains + " kafka.test = B.TEST\n", elsewhere},
		"another domain":         {domains + " afka.test = B.TEST\n", usual},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := r.realms(t, write(t, "krb5.conf", x.text), "b1.kafka.test")
			x.check(t, r, got, err)
		})
	}
}
