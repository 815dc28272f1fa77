package secrets

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

const (
	canary = "c4naryS3cret"
	pem    = "-----BEGIN PRIVATE KEY-----\n" + canary + "/" + canary + "\n" + canary + "==\n-----END PRIVATE KEY-----"

	// No login gets as far as this KDC.
	krb5Conf = "[libdefaults]\ndefault_realm = TEST\n[realms]\nTEST = {\nkdc = 127.0.0.1:1\n}"
)

// pastes are secrets as they arrive in YAML, most of them without the quotes that they would need.
func pastes() []string {
	all := []string{
		fmt.Sprintf("%q", pem), pem, strings.ReplaceAll(pem, "\n", " "),
		"|\n" + strings.Repeat(" ", 20) + strings.ReplaceAll(pem, "\n", "\n"+strings.Repeat(" ", 20)),
	}
	for _, form := range []string{
		"C", "/C/C=", "C,C", "C: C", "C:C", "C}C", "{C", "[C", "*C", "&C", "!C", "@C", "%C", `"C`, `'C`, `"C\qC"`, "C #C", "|C", "${C}",
	} {
		all = append(all, strings.ReplaceAll(form, "C", canary))
	}
	return all
}

// In these files, <KEY=NAME> stands for the file NAME, or else for what is pasted as KEY.
const (
	everyKey = `
listeners:
  - address: 127.0.0.1:19092
    broker_ports: 19100-19101
    tls:
      enabled: true
      cert_file: <listeners[].tls.cert_file=a.crt>
      key_file: <listeners[].tls.key_file=a.key>
      password_file: <listeners[].tls.password_file=text>
      client_ca_file: <listeners[].tls.client_ca_file=ca.crt>
      client_auth: required
    client_identity: {ca_cert_file: <listeners[].client_identity.ca_cert_file=ca.crt>, ca_key_file: <listeners[].client_identity.ca_key_file=ca.key>}
    broker_certificate: {cert_file: <listeners[].broker_certificate.cert_file=a.crt>, key_file: <listeners[].broker_certificate.key_file=a.key>}
clusters:
  - {name: old, bootstrap: ["127.0.1.1:9092"]}
  - name: new
    bootstrap: ["127.0.2.1:9092"]
    client_logins: swap
    tls:
      enabled: true
      ca_file: <clusters[].tls.ca_file=ca.crt>
      cert_file: <clusters[].tls.cert_file=own.crt>
      key_file: <clusters[].tls.key_file=own.key>
      password_file: <clusters[].tls.password_file=text>
    sasl: %s
users_file: @/users.yaml
instance: {id: one}
admin:
  token_file: <admin.token_file=text>
  read_token_file: <admin.read_token_file=other>
mirrors: [{name: dc1, topics: {include: [".*"]}}]
`
	everyUserKey = `
users:
  - client:
      username: app
      password_file: <users[].client.password_file=text>
    at: {new: {principal: "User:app", sasl: %s}}
`
)

func logins(under, user string) (all []string) {
	for _, login := range []string{
		"{mechanism: PLAIN, username: USER, password_file: <.password_file=text>}",
		"{mechanism: PLAIN, username: USER, password_env: <.password_env=>}",
		"{mechanism: OAUTHBEARER, oauth: {token_file: <.oauth.token_file=text>}}",
		`{mechanism: OAUTHBEARER, oauth: {token_url: "https://127.0.3.1/", client_id: USER, client_secret_file: <.oauth.client_secret_file=text>, ca_file: <.oauth.ca_file=ca.crt>}}`,
		`{mechanism: OAUTHBEARER, oauth: {token_url: "https://127.0.3.1/", client_id: USER, client_secret_env: <.oauth.client_secret_env=>}}`,
		"{mechanism: AWS_MSK_IAM, aws: {credentials_file: <.aws.credentials_file=>}}",
		"{mechanism: GSSAPI, username: USER, kerberos: {config_file: @/krb5.conf, keytab_file: <.kerberos.keytab_file=>}}",
		"{mechanism: GSSAPI, username: USER, kerberos: {config_file: @/krb5.conf, ticket_cache_file: <.kerberos.ticket_cache_file=>}}",
	} {
		all = append(all, strings.NewReplacer("<.", "<"+under+".", "USER", user).Replace(login))
	}
	return all
}

var placeRE = regexp.MustCompile(`<([^=]+)=([^>]*)>`)

// paste writes both files with a value for one key. It reports whether they have that key.
func (r *rig) paste(key, value string) (found bool) {
	own := logins("clusters[].sasl", "lockstep")
	theirs := logins("users[].at.NAME.sasl", "app")
	has := func(text string) bool { return strings.Contains(text, "<"+key+"=") }
	for name, text := range map[string]string{
		"lockstep.yaml": fmt.Sprintf(everyKey, own[max(slices.IndexFunc(own, has), 0)]),
		"users.yaml":    fmt.Sprintf(everyUserKey, theirs[max(slices.IndexFunc(theirs, has), 0)]),
	} {
		found = found || has(text)
		text = placeRE.ReplaceAllStringFunc(text, func(place string) string {
			if has(place) {
				return value
			}
			return "@/" + placeRE.FindStringSubmatch(place)[2]
		})
		r.write(name, strings.ReplaceAll(text, "@/", r.dir+"/"))
	}
	return found
}

func (r *rig) writeEveryFile() {
	r.node = &world.Node{Dir: r.dir}
	r.ca.OwnFiles(r, r.dir, "ca")
	r.ca.Files(r, r.dir, "a", "a")
	r.ca.Files(r, r.dir, "own", "lockstep")
	r.write("text", "text")
	r.write("other", "other")
	r.write("krb5.conf", krb5Conf)
}

// failedStart returns the error and the log of an instance that does not start.
func (r *rig) failedStart() string {
	i, err := r.Serve("new", r.path("lockstep.yaml"), r.path("log"))
	if err == nil {
		err = i.AwaitReady(time.Second)
		require.False(r, i.Alive())
	}
	return err.Error() + r.node.ReadLog()
}

func TestAPastedSecretIsInNoMessage(t *testing.T) {
	keys := slices.Concat(fileKeys(reflect.TypeFor[config.Config](), ""), fileKeys(reflect.TypeFor[config.UsersFile](), ""))
	keys = slices.DeleteFunc(keys, func(key string) bool {
		older := strings.HasPrefix(key, "destination.") || strings.HasPrefix(key, "mirrors[].") // The next test has source_admin.
		return older || key == "users_file" || strings.HasSuffix(key, ".config_file")           // These two name no secret.
	})
	keys = append(keys, "clusters[].sasl.password_env", "clusters[].sasl.oauth.client_secret_env", "users[].at.NAME.sasl.password_env")
	run(t, func(r *rig) {
		r.writeEveryFile()
		r.paste("", "")
		require.NotContains(r, r.lockstep("check --offline"), "would not start")
		for _, key := range keys {
			for _, value := range []string{canary, fmt.Sprintf("%q", pem)} {
				require.True(r, r.paste(key, value), "add %s to this test's files", key)
				said := r.failedStart()
				assert.Contains(r, said, key[strings.LastIndex(key, ".")+1:], key)
				assert.NotContains(r, said+r.lockstep("check --offline"), canary, key)
			}
		}
		// The syntax is the same for each key, but differs between a line of its own and braces.
		for _, key := range []string{
			"listeners[].tls.key_file", "clusters[].sasl.password_file",
			"users[].client.password_file", "users[].at.NAME.sasl.password_file",
		} {
			for _, value := range pastes() {
				r.paste(key, value)
				assert.NotContains(r, r.lockstep("check --offline"), canary, "%s: %s", key, value)
			}
		}
	})
}

func TestAPastedSecretLeavesNoRunningInstance(t *testing.T) {
	run(t, func(r *rig) {
		r.plan.Shape = world.Alone
		r.brokersSASL()
		r.plan.Mirrors[0].Keys += `, source_admin: {address: "127.0.1.11:9644", token_file: ` + canary + "}"
		r.start()
		path := filepath.Join(r.node.Dir, "lockstep.yaml")
		text, err := os.ReadFile(path)
		require.NoError(r, err)
		said := r.lockstep("switch --check --mirror dc1 --to destination")
		require.Contains(r, said, "the file of the admin token")

		tlstest.Write(r, path, []byte(strings.ReplaceAll(string(text), r.path("password"), canary)))
		r.reports("sasl.password_file: no such file", "")
		for _, verb := range []string{
			"status --wide", "status --json", "check", "describe --wide", "instances", "ledger export", "verify", "acls", "rights",
		} {
			said += r.lockstep(verb)
		}
		stored := r.readLedger()
		require.Contains(r, stored, "sasl.password_file")
		for _, path := range []string{"/v1/status", "/v1/verdict", "/v1/instances", "/metrics", "/readyz"} {
			said += r.get(path)
		}
		require.NotContains(r, said+stored+r.node.ReadLog(), canary)
	})
}

func (r *rig) get(path string) string {
	answer, err := (&http.Client{Transport: r.Host.Transport()}).Get("http://" + r.node.Address(world.AdminPort) + path)
	require.NoError(r, err)
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	require.NoError(r, err)
	return string(body)
}

func (r *rig) readLedger() string {
	reader := r.Client(r.Host, r.in.Sites[1].Cluster.Addr(0), append(r.direct, kgo.ConsumeTopics(ledger.Topic))...)
	ctx, cancel := context.WithTimeout(r.Context(), time.Second)
	defer cancel()
	var all []byte
	for ctx.Err() == nil {
		reader.PollFetches(ctx).EachRecord(func(record *kgo.Record) { all = append(all, record.Value...) })
	}
	return string(all)
}

func TestAPastedSecretInAFlagOrAClientsFile(t *testing.T) {
	krb5 := filepath.Join(t.TempDir(), "krb5.conf")
	tlstest.Write(t, krb5, []byte(krb5Conf))
	t.Setenv("KRB5_CONFIG", krb5)
	run(t, func(r *rig) {
		r.plan.Shape = world.Alone // Only then does verify connect as a client.
		r.start()
		r.ca.Files(r, r.dir, "a", "a")
		says := func(line, want string) {
			r.Helper()
			said := r.lockstep(line)
			assert.Contains(r, said, want, line)
			assert.NotContains(r, said, canary, line)
		}
		const begin = "init --force --config @/new.yaml --destination 127.0.2.1:9092 --source "
		for value, cause := range map[string]string{canary: "no such file", "'" + pem + "'": "PEM text"} {
			for _, line := range []string{
				"status --token-file=", "failover --all --token-file=",
				"switch --check --mirror dc1 --to destination --admin 127.0.2.11:9644 --token-file=",
				begin + "127.0.1.1:9092 --cert-file=", begin + "127.0.1.1:9092 --cert-file @/a.crt --key-file=",
				"verify --destination 127.0.2.1:9092 --destination-ca=",
				"verify --destination 127.0.2.1:9092 --destination-cert @/a.crt --destination-key=",
			} {
				says(line+value, cause)
			}
			says("switch --to destination --token-file="+value, "--token-file FILE")
			says(begin+"127.0.1.1:9092 --offline --cert-file @/a.crt --key-file="+value, "")
		}

		const tls, sasl = "security.protocol=SSL\n", "security.protocol=SASL_PLAINTEXT\nsasl.mechanism="
		const provided = "\nconfig.providers=file,dir\n" + sasl + "PLAIN\nsasl.username=app\nsasl.password="
		for _, lines := range []string{
			tls + "ssl.truststore.location=C", tls + "ssl.keystore.location=C", tls + "ssl.ca.location=C",
			tls + "ssl.certificate.location=a.crt\nssl.key.location=C",
			tls + "ssl.certificate.location=a.crt\nssl.key.location=" + pem,
			tls + "ssl.certificate.location=a.crt\nssl.key.location=" + strings.ReplaceAll(pem, "\n", "\\\n"),
			sasl + "OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=file:C",
			sasl + "GSSAPI\nsasl.kerberos.principal=app@TEST\nsasl.kerberos.keytab=C",
			sasl + "GSSAPI\n" + `sasl.jaas.config=Krb5LoginModule required principal="app@TEST" ticketCache="C";`,
			provided + "${file:C:password}", provided + "${dir:/:C}",
		} {
			r.write("client.properties", "bootstrap.servers=127.0.1.1:9092", regexp.MustCompile(`\bC\b`).ReplaceAllString(lines, canary))
			for _, flag := range []string{"", " --offline"} {
				assert.NotContains(r, r.lockstep(begin+"@/client.properties"+flag), canary, lines+flag)
			}
		}
	})
}
