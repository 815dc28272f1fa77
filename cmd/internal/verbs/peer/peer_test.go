package peer

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

const first = `
listeners:
  - {address: "0.0.0.0:9092", advertised_host: kafka.example, broker_ports: 19100-19149, cutover: dc1}
  - {address: "0.0.0.0:9192", advertised_host: new.example, broker_ports: 19200-19249, tls: {enabled: true, cert_file: c.pem, key_file: k.pem}}
destination:
  bootstrap: ["new-1:9093"]
  tls: {enabled: true, ca_file: new.pem}
  sasl: {mechanism: SCRAM-SHA-512, username: new, password_file: new.pw}
mirrors:
  - name: dc1
    source:
      bootstrap: ["old-1:9092"]
      sasl: {mechanism: PLAIN, username: "007", password_env: OLD}
    topics: {include: ["orders\\..*", "audit"], exclude: []}
    groups: {interval: 5s}
    same_offsets: {enabled: true}
    fetch_max_bytes: 4MiB
`

func parse(t *testing.T, text string) *config.Config {
	t.Helper()
	c, err := config.Parse([]byte(text))
	require.NoError(t, err, text)
	return c
}

func TestPeerSwapsTheSides(t *testing.T) {
	c := parse(t, first)
	text, err := File(c, "dc1", "old.example:9192")
	require.NoError(t, err)
	got, was := parse(t, text), c.Mirrors[0]
	require.Equal(t, config.Destination{Bootstrap: []string{"old-1:9092"}, SASL: was.Source.SASL}, got.Destination)
	was.Source = config.Source{Bootstrap: []string{"new.example:9192"}, TLS: c.Destination.TLS, SASL: c.Destination.SASL}
	was.SameOffsets.Enabled = false
	require.Equal(t, []config.Mirror{was}, got.Mirrors)
	require.Equal(t, []config.Listener{{
		Address: "0.0.0.0:9192", AdvertisedHost: "old.example", BrokerPorts: c.Listeners[1].BrokerPorts, TLS: c.Listeners[1].TLS,
	}}, got.Listeners)
	require.Equal(t, config.Admin{Address: "0.0.0.0:9644", TokenFile: tokenFile}, got.Admin)
	require.Contains(t, text, `#     address: "old.example:9644"`)
	require.Contains(t, text, "--allow-principal User:007 --topic orders. --resource-pattern-type prefixed --operation Create")
	require.Contains(t, text, "--allow-principal User:new --topic audit --operation Describe")
}

func TestWhatNoPeerCanBeMadeOf(t *testing.T) {
	for want, x := range map[string]struct{ file, mirror, address string }{
		"needs no peer": {
			`{listeners: [{address: "h:1", broker_ports: 2-3}], clusters: [{name: a, bootstrap: "a:1"}, {name: b, bootstrap: "b:1"}], mirrors: [{name: dc1, topics: {include: [t]}}]}`, "dc1", "h:9192",
		},
		`no mirror "other"`:  {first, "other", "h:1"},
		"is not the host":    {first, "dc1", "0.0.0.0:9092"},
		"don't fit beside":   {first, "dc1", "h:65000"},
		"has a peer already": {first + "    source_admin: {address: \"h:1\"}\n", "dc1", "h:9192"},
		"that is no front":   {strings.Replace(first, "19200-19249,", "19200-19249, cutover: dc1,", 1), "dc1", "h:9192"},
	} {
		_, err := File(parse(t, x.file), x.mirror, x.address)
		require.ErrorContains(t, err, want)
	}
}
