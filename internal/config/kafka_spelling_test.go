package config

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func withDestination(keys string) []byte {
	return []byte("listeners: [{address: \"127.0.0.1:19092\", broker_ports: 19100-19149}]\ndestination:\n  " + keys + "\n")
}

func TestAddressesAsKafkaPeopleTypeThem(t *testing.T) {
	t.Setenv("BROKER", "a")
	t.Setenv("BROKERS", "a:1,b:2")
	const scram = "\n  sasl: {mechanism: scram-sha-512, username: '${BROKER}', password_env: P}"
	for typed, secure := range map[string]bool{
		"a:1,b:2": false, `"a:1, b:2,"`: false, `["a:1,b:2"]`: false, "PLAINTEXT://a:1,plaintext://b:2": false, "${BROKER}:1 b:2": false,
		"${BROKERS}": false, "SSL://a:1,SSL://b:2": true, "SASL_SSL://a:1,b:2" + scram: true, "SASL_PLAINTEXT://a:1,b:2" + scram: false,
	} {
		c, err := Parse(withDestination("bootstrap: " + typed))
		require.NoError(t, err, typed)
		require.Equal(t, []string{"a:1", "b:2"}, c.Destination.Bootstrap, typed)
		require.Equal(t, secure, c.Destination.TLS.Enabled, typed)
		if strings.Contains(typed, "SASL") {
			require.Equal(t, SASL{Mechanism: "SCRAM-SHA-512", Username: "${BROKER}", PasswordEnv: "P"}, c.Destination.SASL)
		}
	}
	for typed, want := range map[string]string{
		"${NOT_SET_ANYWHERE}:9092": "line 3: bootstrap: the environment variable NOT_SET_ANYWHERE is not set",
		"${BROKER:-a}:9092":        "is not of the form ${NAME}",
		"SASL_SSL://a:1":           "line 3: destination.bootstrap: SASL_SSL:// needs a login",
		"https://a:1":              "is not host:port",
		`","`:                      "is missing",
	} {
		_, err := Parse(withDestination("bootstrap: " + typed))
		require.ErrorContains(t, err, want, typed)
	}
}

func TestEveryAddressTakesVariables(t *testing.T) {
	t.Setenv("ME", "127.0.0.1")
	c, err := Parse(withDestination("bootstrap: a:1\nadmin: {address: '${ME}:1', health_address: '${ME}:2'}"))
	require.NoError(t, err)
	require.Equal(t, []string{"127.0.0.1:1", "127.0.0.1:2"}, []string{c.Admin.Address, c.Admin.HealthAddress})

	t.Setenv("HOST", "h.example")
	const file = `listeners:
- {address: "${ME}:3", advertised_host: "${HOST}", broker_ports: 10-19, switch: m}
- {address: "${ME}:4", sni: {bootstrap_host: "${HOST}", broker_host: "b%d.${HOST}"}, tls: {enabled: true, cert_file: c, key_file: k}}
destination:
  bootstrap: ["${HOST}:1"]
  tls: {enabled: true, server_name: "${HOST}"}
  sasl: {mechanism: OAUTHBEARER, oauth: {token_url: "https://${HOST}/t", client_id: i, client_secret_env: S}}
mirrors:
- name: m
  source: {bootstrap: "${HOST}:2"}
  source_admin: {address: "http://${HOST}:5"}
  topics: {include: [t]}
  waves: [{name: w, topics: [t], clients: {networks: ["${ME}/32"]}}]
`
	c, err = Parse([]byte(file))
	require.NoError(t, err)
	typed, err := Parse([]byte(os.ExpandEnv(file)))
	require.NoError(t, err)
	require.Equal(t, typed, c)
}

func TestSizesAsPeopleTypeThem(t *testing.T) {
	for typed, want := range map[string]Bytes{
		"1GB": 1e9, "1Gi": 1 << 30, "1GiB": 1 << 30, "512 mb": 512e6, "512m": 512 << 20, "64kB": 64e3, "1.5Gi": 3 << 29, "7": 7, "7B": 7,
		"4611686018427387903": 1<<62 - 1,
	} {
		var b Bytes
		require.NoError(t, b.parse(typed), typed)
		require.Equal(t, want, b, typed)
	}
	for _, typed := range []string{"", "GB", "-1GB", "1.5", "1,5GB", "1.000MB", "1 lot", "9999999999999GiB"} {
		require.Error(t, new(Bytes).parse(typed), typed)
	}
}

func TestOtherFilesAreNamed(t *testing.T) {
	for _, x := range []struct{ text, want string }{
		{"# client\nbootstrap.servers=a:9092\nsecurity.protocol=SASL_SSL\n", "this is a properties file"},
		{"clusters = a, b\na.bootstrap.servers = a:9092\na->b.enabled: true\n", "this is a properties file"},
		{"log: " + strings.Repeat("[", 40_000), "nested more than 32 deep"},
		{"log: " + strings.Repeat("{a: ", 10_000), "nested more than 32 deep"},
		{strings.Repeat("- ", 10_000), "nested more than 32 deep"},
		{strings.Repeat("? ", 10_000), "nested more than 32 deep"},
		{strings.Repeat("a: b\n", 20_001), "more than 20000 keys"},
		{strings.Repeat("-\n", 20_001), "more than 20000 keys"},
		{strings.Repeat("a\n---\n", 20_001), "more than 20000 keys"},
		{strings.Repeat("# a\n", 300_000), "larger than 1MiB"},
	} {
		_, err := Parse([]byte(x.text))
		require.ErrorContains(t, err, x.want, "%.40q", x.text)
	}
	_, err := Load("/dev/zero")
	require.ErrorContains(t, err, "larger than 1MiB")
}

func TestManyTopicsFit(t *testing.T) {
	var b strings.Builder
	b.Write(withDestination("bootstrap: a:1"))
	b.WriteString("mirrors:\n- name: m\n  source: {bootstrap: 'b:1'}\n  topics:\n    include:\n")
	for i := range 5000 {
		fmt.Fprintf(&b, "    - a-topic-with-a-long-name-%d\n", i)
	}
	c, err := Parse([]byte(b.String()))
	require.NoError(t, err)
	require.Len(t, c.Mirrors[0].Topics.Include, 5000)
}

func TestWordsInAnyCase(t *testing.T) {
	c, err := Parse([]byte(`listeners: [{address: "h:1", broker_ports: 2-3, proxy_protocol: Allowed}]
destination: {bootstrap: "a:1", tls: {enabled: true, min_version: TLSv1.3}}
mirrors: [{name: m, source: {bootstrap: "b:1"}, acks: 1, topics: {include: [x], on_exclude: HOLD}}]
log: {level: WARNING, format: JSON}
`))
	require.NoError(t, err)
	require.Equal(t, []any{ProxyAllowed, TLS13, AcksLeader, OnExcludeHold, Log{Level: "warn", Format: "json"}},
		[]any{c.Listeners[0].ProxyProtocol, c.Destination.TLS.MinVersion, c.Mirrors[0].Acks, c.Mirrors[0].Topics.OnExclude, c.Log})
}
