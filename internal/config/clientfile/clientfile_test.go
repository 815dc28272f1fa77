package clientfile

import (
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
)

func write(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func values(t *testing.T, text string) map[string]string {
	t.Helper()
	props, err := parse([]byte(text))
	require.NoError(t, err, text)
	out := map[string]string{}
	for _, p := range props {
		out[p.key] = p.value
	}
	return out
}

func TestPropertiesAsJavaReadsThem(t *testing.T) {
	for text, want := range map[string]map[string]string{
		"a=1\nb:2\nc 3\n d\t = \f4 \ne\nf==5\na=6":  {"a": "6", "b": "2", "c": "3", "d": "4 ", "e": "", "f": "=5"},
		"a=1\\\r\n   2\\\r  #3\nb=x\\\\\nc=y\\":     {"a": "12#3", "b": `x\`, "c": "y"},
		"# a=1\\\nb=2 # too\n! c=3\nd=\\\n\ne=4":    {"b": "2 # too", "d": "", "e": "4"},
		`a\ b\=c=\t\u00e4\ud83d\ude00\q\.`:          {"a b=c": "\tä😀q."},
		"a=\xe4 \xc3\xa4":                           {"a": "ä Ã¤"},
		"\ufeffa=ä":                                 {"a": "ä"},
		"\xff\xfea\x00=\x00\xe4\x00":                {"a": "ä"},
		"sasl.username=u\nsasl.password=a\\n:ä\\\n": {"sasl.username": "u", "sasl.password": `a\n:ä\`},
	} {
		require.Equal(t, want, values(t, text), text)
	}
}

func TestJAAS(t *testing.T) {
	for text, want := range map[string]string{
		`m.M required password="a b;=";`:                    "a b;=",
		`m.M REQUIRED password = 'a"b' ;`:                   `a"b`,
		`m.M required /* x="1" */ password=a_b-c$d.1; // y`: "a_b-c$d.1",
		`m.M required password="\"\\\t\101\q//";`:           "\"\\\tAq//",
		`m.M required password="";`:                         "",
	} {
		j, err := parseJAAS(text)
		require.NoError(t, err, text)
		require.Equal(t, jaas{"m.M", map[string]string{"password": want}}, j)
	}
	for _, text := range []string{
		``, `m.M password="a";`, `m.M required password="a"`, `m.M required password=a//b;`,
		`m.M required password="a;`, `m.M required p=;;`, `a required; b required;`,
	} {
		_, err := parseJAAS(text)
		require.Error(t, err, text)
	}
}

const scram = `bootstrap.servers=a:9093, b:9093
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
    username="mirror" \
    password="c4nary\\"\\\\";
ssl.truststore.location=/etc/kafka/trust.jks
ssl.truststore.password=c4nary-store
ssl.endpoint.identification.algorithm=
acks=all
`

func TestJavaClient(t *testing.T) {
	c, err := Read([]string{write(t, "client.properties", scram)})
	require.NoError(t, err)
	require.Equal(t, config.Source{
		Bootstrap: []string{"a:9093", "b:9093"},
		TLS:       config.TLS{Enabled: true, CAFile: "/etc/kafka/trust.jks", PasswordFile: "/s/store-passwords", SkipHostNameCheck: true},
		SASL:      config.SASL{Mechanism: "SCRAM-SHA-512", Username: "mirror", PasswordFile: "/s/password"},
	}, c.LoginWithSecretsAt("/s/"))
	require.Equal(t, map[string][]byte{"password": []byte("c4nary\"\\\n"), "store-passwords": []byte("c4nary-store\n")}, c.Secrets)
	require.Regexp(t, `^As in the file, the names .*\nThese settings are not carried over: acks$`, strings.Join(c.Warnings, "\n"))
}

func TestUTF8InAJavaFileIsNamed(t *testing.T) {
	for password, doubtful := range map[string]bool{"ä": true, "\xe4": false, `\u00e4`: false} {
		c, err := Read([]string{write(t, "file", strings.Replace(scram, "c4nary-store", password, 1))})
		require.NoError(t, err)
		require.Equal(t, doubtful, strings.Contains(c.EncodingWarning, "line 8: ssl.truststore.password"), c.EncodingWarning)
	}
}

func TestAProvidersValueIsUnescapedOnlyInsideJAAS(t *testing.T) {
	const start = "bootstrap.servers=a:1\nsecurity.protocol=sasl_ssl\nsasl.mechanism=PLAIN\nconfig.providers=dir,env\n"
	const escaped = `ab\"c\\d`
	t.Setenv("PW", escaped)
	inFile := "${dir:" + filepath.Dir(write(t, "pw", escaped)) + ":pw}"
	for text, want := range map[string]string{
		`sasl.jaas.config=M required username="u" password="` + inFile + `";`: `ab"c\d`,
		`sasl.jaas.config=M required username="u" password="${env:PW}";`:      `ab"c\d`,
		"sasl.username=u\nsasl.password=" + inFile:                            escaped,
	} {
		c, err := Read([]string{write(t, "file", start+text)})
		require.NoError(t, err)
		require.Equal(t, want+"\n", string(c.Secrets["password"]), text)
	}
}

func TestAPasswordThatLooksLikeAVariableIsNamed(t *testing.T) {
	const start = "bootstrap.servers=a:1\nsecurity.protocol=sasl_ssl\nsasl.mechanism=PLAIN\n"
	for _, login := range []string{`sasl.jaas.config=M required username="u" password="${PW}";`, "sasl.username=u\nsasl.password=${PW}"} {
		c, err := Read([]string{write(t, "file", start+login)})
		require.NoError(t, err)
		require.Equal(t, "${PW}\n", string(c.Secrets["password"]))
		require.Contains(t, strings.Join(c.Warnings, "\n"), "write ${env:NAME}")
	}
}

func TestOtherLogins(t *testing.T) {
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	const (
		secure = "bootstrap.servers=a:1\nsecurity.protocol=sasl_ssl\n"
		oauth  = secure + "sasl.mechanism=OAUTHBEARER\n"
	)
	provided := write(t, "secrets.properties", "user=u\npassword=c4nary\n")
	plain := config.SASL{Mechanism: "PLAIN", Username: "u", PasswordFile: "password"}
	kerberos := config.SASL{Mechanism: "GSSAPI", Username: "m@R", Kerberos: config.Kerberos{KeytabFile: "/k", Service: "broker"}}
	endpoint := config.SASL{Mechanism: "OAUTHBEARER", OAuth: config.OAuth{
		TokenURL:         "https://idp/t",
		ClientID:         "id",
		ClientSecretFile: "client-secret",
		Scope:            "kafka",
		Extensions:       map[string]string{"pool": "p-1"},
	}}
	for name, x := range map[string]struct {
		files []string
		want  config.SASL
	}{
		"kcat": {
			[]string{
				"metadata.broker.list=a:1\nsecurity.protocol=sasl_ssl\nsasl.mechanisms=PLAIN\nsasl.username=u\nsasl.password=c4nary\n",
			},
			plain,
		},
		"JAAS file": {[]string{secure + "sasl.mechanism=PLAIN", `Client { z.Z required password="no"; };
KafkaClient {
  // the mirror
  a.PlainLoginModule required username="u"
  password="c4nary";
};`}, plain},
		"file provider": {[]string{secure + "sasl.mechanism=PLAIN\nconfig.providers=f\nconfig.providers.f.class=org.apache.kafka.common.config.provider.FileConfigProvider\n" +
			`sasl.jaas.config=M required username="${f:` + provided + `:user}" password="${f:` + provided + `:password}";`}, plain},
		"environment": {
			[]string{
				secure + "sasl.mechanism=PLAIN\nconfig.providers=env\n" + `sasl.jaas.config=M required username="u" password="${env:PW}";`,
			},
			config.SASL{Mechanism: "PLAIN", Username: "u", PasswordEnv: "PW"},
		},
		"OAuth": {[]string{oauth + "sasl.oauthbearer.token.endpoint.url=https://idp/t\n" +
			`sasl.jaas.config=M required clientId="id" clientSecret="c4nary" scope="kafka" extension_pool="p-1";`}, endpoint},
		"OAuth of Strimzi": {[]string{oauth + `sasl.jaas.config=M required oauth.token.endpoint.uri="https://idp/t" oauth.client.id="id" ` +
			`oauth.client.secret="c4nary" oauth.scope="kafka" oauth.sasl.extension.pool="p-1";`}, endpoint},
		"OAuth of kcat": {[]string{oauth +
			"sasl.oauthbearer.method=oidc\nsasl.oauthbearer.token.endpoint.url=https://idp/t\nsasl.oauthbearer.client.id=id\n" +
			"sasl.oauthbearer.client.secret=c4nary\nsasl.oauthbearer.scope=kafka\nsasl.oauthbearer.extensions=pool=p-1"}, endpoint},
		"Kerberos": {[]string{secure + `sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true keyTab="/k" principal="m@R";` +
			"\nsasl.kerberos.service.name=broker"}, kerberos},
		"Kerberos of kcat": {
			[]string{secure + "sasl.kerberos.principal=m@R\nsasl.kerberos.keytab=/k\nsasl.kerberos.service.name=broker"},
			kerberos,
		},
		"an AWS profile": {
			[]string{secure + "sasl.mechanism=AWS_MSK_IAM\n" + `sasl.jaas.config=M required awsProfileName="p";`},
			config.SASL{Mechanism: "AWS_MSK_IAM", AWS: config.AWS{Profile: "p"}},
		},
		"a token's file": {
			[]string{oauth + "sasl.oauthbearer.token.endpoint.url=file:/run/token"},
			config.SASL{Mechanism: "OAUTHBEARER", OAuth: config.OAuth{TokenFile: "/run/token"}},
		},
		"MSK": {
			[]string{oauth + "sasl.login.callback.handler.class=software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler"},
			config.SASL{Mechanism: "AWS_MSK_IAM"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var paths []string
			for _, text := range x.files {
				paths = append(paths, write(t, "file", text))
			}
			c, err := Read(paths)
			require.NoError(t, err)
			require.Equal(t, config.Source{Bootstrap: []string{"a:1"}, TLS: config.TLS{Enabled: true}, SASL: x.want}, c.Login)
			require.Empty(t, c.Warnings)
			for _, secret := range c.Secrets {
				require.Equal(t, "c4nary\n", string(secret))
			}
		})
	}
}

func TestPEMInAProperty(t *testing.T) {
	ca := tlstest.NewCA(t)
	cert, key := ca.Issue(t, "mirror")
	continued := func(b []byte) string { return strings.ReplaceAll(strings.TrimSpace(string(b)), "\n", " \\\n  ") + "\n" }
	c, err := Read([]string{
		"a:1",
		write(t, "file", "security.protocol=SSL\nssl.truststore.certificates="+continued(append(ca.PEM, cert...))+
			"ssl.keystore.certificate.chain="+continued(cert)+"ssl.keystore.key="+continued(key)),
	})
	require.NoError(t, err)
	dir := t.TempDir() + "/"
	for name, content := range c.Secrets {
		require.NoError(t, os.WriteFile(dir+name, content, 0o600))
	}
	loaded, err := c.LoginWithSecretsAt(dir).TLS.Client("")
	require.NoError(t, err)
	require.Equal(t, "CN=mirror", loaded.Subject())
	_, rest := pem.Decode(c.Secrets["ca.pem"])
	second, _ := pem.Decode(rest)
	require.NotNil(t, second)
}

func TestAddresses(t *testing.T) {
	c, err := Read([]string{"SSL://a:1,b", "[::1]:3", write(t, "file", "bootstrap.servers=other:1")})
	require.NoError(t, err)
	require.Equal(t, config.Source{Bootstrap: []string{"a:1", "b:9092", "[::1]:3"}, TLS: config.TLS{Enabled: true}}, c.Login)
}

func TestRefusalsNameThePlaceAndNoSecret(t *testing.T) {
	for text, want := range map[string]string{
		strings.Replace(scram, `\\\\";`, `\\\\"`, 1):                       "line 4: sasl.jaas.config: it does not have the form",
		strings.Replace(scram, `"mirror" \`, `"mirror" \ `, 1):             "line 4: sasl.jaas.config",
		strings.Replace(scram, `"c4nary`, `" c4nary`, 1):                   "begins or ends with white space",
		strings.Replace(scram, `username=`, `tokenauth=true username=`, 1): "delegation token",
		strings.Replace(scram, "SCRAM-SHA-512", "SCRAM", 1):                `line 3: sasl.mechanism: Lockstep has no mechanism "SCRAM"`,
		strings.Replace(scram, "SASL_SSL", "TLS", 1):                       "line 2: security.protocol: it is none of",
		strings.Replace(scram, "a:9093", "${HOST}:9093", 1):                `line 1: bootstrap.servers: "${HOST}:9093" is not host:port`,
		strings.Replace(scram, "bootstrap.", "#", 1):                       "bootstrap.servers is missing: give the flag once more",
		scram + `x=C:\users\c4nary`:                                        `line 11: \u is not followed by`,
		scram + "config.providers=v\nsasl.mechanism=${v:a:b}":              "only Kafka's own providers",
		scram + strings.Repeat("#", 1<<20):                                 "larger than 1MiB",
		"clusters=a,b":                                                     "give it with --mm2",
		"\xfe\xed\xfe\xed\x00\x00\x00\x02":                                 "not a text file",
	} {
		_, err := Read([]string{write(t, "file", text)})
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "c4nary")
	}
	_, err := Read([]string{"absent.properties"})
	require.ErrorContains(t, err, "absent.properties: no such file")

	c, err := Read([]string{write(t, "file", scram+"c4nary.of.a.password\nc4naryAAAA==\n")})
	require.NoError(t, err)
	require.Regexp(t, `acks, \S+, line 11, \S+, line 12$`, c.Warnings[1])
}

const mirrorMaker = `clusters = east, west, third
east.bootstrap.servers = e:1
west.bootstrap.servers = w:1
third.bootstrap.servers = t:1
security.protocol = SASL_PLAINTEXT
sasl.mechanism = PLAIN
sasl.jaas.config = M required username="all" password="c4nary";
west.sasl.jaas.config = M required username="west" password="c4nary";
topics = never
east->west.enabled = true
east->west.topics = orders\\..*, audit, (?!tmp).*
east->west.groups.blacklist = test-.*
east->third.topics = other
topics.exclude = .*\\.tmp, __.*
replication.factor = 2
sync.topic.acls.enabled = false
tasks.max = 4
`

func TestMirrorMaker(t *testing.T) {
	f, err := ReadMirrorMaker(write(t, "mm2.properties", mirrorMaker), "", "")
	require.NoError(t, err)
	require.Equal(t, []string{"e:1", "all", "w:1", "west"},
		[]string{
			f.Source.Login.Bootstrap[0], f.Source.Login.SASL.Username, f.Destination.Login.Bootstrap[0], f.Destination.Login.SASL.Username,
		})
	want := config.NewMirror()
	want.Name = "east"
	want.ReplicationFactor = 2
	want.Groups.Exclude = []string{"test-.*"}
	want.Topics.Include = []string{`orders\..*`, "audit"}
	want.Topics.Exclude = []string{
		want.Topics.Exclude[0], `mm2-.*\.internal`, `.*\.checkpoints\.internal`,
		`((east|third|west)\.)*heartbeats`, `west\..*`, `.*\.tmp`, "__.*",
	}
	require.Equal(t, want, f.Mirror)
	require.True(t, f.NoACLs)
	require.Regexp(t, `^"\(\?!tmp\).\*" of east->west.topics is not carried over.*\n.*prefix "east."\ntopics.exclude also.*\n.*not carried over: tasks.max$`,
		strings.Join(f.Warnings, "\n"))

	both := write(t, "mm2.properties", mirrorMaker+"west->east.enabled=true")
	_, err = ReadMirrorMaker(both, "", "")
	require.ErrorContains(t, err, "enables east->west, west->east")
	_, err = ReadMirrorMaker(both, "north", "")
	require.ErrorContains(t, err, `no alias "north"`)
	f, err = ReadMirrorMaker(both, "west", "")
	require.NoError(t, err)
	require.Equal(t, []string{"never"}, f.Mirror.Topics.Include)
	require.Contains(t, f.Warnings[0], "Only the flow west->east is carried over, not east->west")
}

const connector = `{"name": "mm", "config": {"connector.class": "MirrorSourceConnector", "source.cluster.alias": "old", "replication.factor": 3,
"source.cluster.bootstrap.servers": "o:1", "target.cluster.bootstrap.servers": "n:1", "target.cluster.security.protocol": "SSL",
"topics": "a,b", "groups": "", "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"}}`

func TestConnector(t *testing.T) {
	f, err := ReadMirrorMaker(write(t, "mm.json", connector), "", "")
	require.NoError(t, err)
	require.Equal(t, config.Source{Bootstrap: []string{"o:1"}}, f.Source.Login)
	require.Equal(t, config.Source{Bootstrap: []string{"n:1"}, TLS: config.TLS{Enabled: true}}, f.Destination.Login)
	require.Equal(t, []any{"old", 3, []string{"a", "b"}, false}, []any{
		f.Mirror.Name, f.Mirror.ReplicationFactor, f.Mirror.Topics.Include, f.Mirror.Groups.Enabled,
	})
	require.Regexp(t, `^No group is selected.*\n.*has filled.*\ntopics.exclude also.*\nUnlike MirrorMaker.*".replica"$`,
		strings.Join(f.Warnings, "\n"))
}

// No file makes a parser panic, and no login's password ends up anywhere but among the secrets.
func FuzzFiles(f *testing.F) {
	for _, seed := range []string{
		scram, mirrorMaker, connector, "sasl.username=u\nmetadata.broker.list=a", "KafkaClient { M required a='\\101'; };",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if strings.Contains(text, "${") {
			return // a provider would read this machine's files
		}
		props, _ := parse([]byte(text))
		s := index("file", props)
		_, _ = translateFlow(s, "file", "", "")
		if c, err := translate(newSettingsReader(s, s)); err == nil {
			require.NotEmpty(t, c.Login.Bootstrap)
			require.Contains(t, []string{"", "password"}, c.Login.SASL.PasswordFile)
		}
	})
}

// Whatever a password is, it comes back from the two layers of escapes as it went in.
func FuzzEscapes(f *testing.F) {
	f.Add(`a"b\c=;ä`)
	f.Fuzz(func(t *testing.T, password string) {
		password = string([]rune(password))
		entry := `M required password="` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`, "\r", `\r`).Replace(password) + `";`
		props, err := javaProperties("k=" + strings.ReplaceAll(entry, `\`, `\\`))
		require.NoError(t, err)
		j, err := parseJAAS(props[0].value)
		require.NoError(t, err)
		require.Equal(t, password, j.options["password"])
	})
}
