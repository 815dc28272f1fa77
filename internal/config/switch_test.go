package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCutoverKeys(t *testing.T) {
	const file = `
listeners: [{address: "127.0.0.1:9092", broker_ports: 9100-9103, %s}]
destination: {bootstrap: ["new:9092"]}
mirrors:
  - name: dc1
    topics: {include: [".*"]}
    source: {bootstrap: [%q], tls: {enabled: true, cert_file: own.pem, key_file: own.key}}
    source_admin: {%s}
`
	for _, c := range []struct{ listener, source, admin, want string }{
		{"switch: dc1", "old:9092", `address: "old:9644"`, ""},
		{"switch: dc1, broker_certificate: {cert_file: a, key_file: b}", "old:9092", `address: "https://old"`, ""},
		{"switch: dc1, broker_certificate: {cert_file: own.pem, key_file: b}", "old:9092", "", "is Lockstep's own"},
		{"switch: dc1, close_at_switch: true", "old:9092", `address: "old:9644"`, ""},
		{"close_at_switch: true", "old:9092", "", "listeners[0].close_at_switch: only a front is switched"},
		{"switch: dc2", "old:9092", "", `listeners[0].switch: no mirror is named "dc2"`},
		{"switch: dc1", "127.0.0.1:9092", "", "lead to itself"},
		{"switch: dc1", "old:9092", "token_file: t", "source_admin.address"},
		{"switch: dc1", "old:9092", `address: "ftp://old"`, "source_admin.address"},
		{"switch: dc1", "old:9092", `address: "old:9644", mirror: "a b"`, "source_admin.mirror"},
	} {
		got, err := Parse(fmt.Appendf(nil, file, c.listener, c.source, c.admin))
		switch {
		case c.want != "":
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%+v: got %v", c, err)
			}
		case err != nil:
			t.Errorf("%+v: %v", c, err)
		case got.FrontOf(&got.Listeners[0]).SourceAdmin.Mirror != "dc1":
			t.Errorf("%+v: the other side's mirror has no default name", c)
		}
	}
}

func TestFormerNames(t *testing.T) {
	const file = `
listeners:
  - address: 127.0.0.1:9092
    broker_ports: 9100-9103
    %s
destination: {bootstrap: ["new:9092"]}
mirrors:
  - name: dc1
    source: {bootstrap: ["old:9092"]}
    topics: {include: [".*"], on_exclude: %s}
    %s: 1h
`
	former := mustParse(t, fmt.Sprintf(file, "cutover: dc1", "Stop", "watch_after_stop"))
	require.Equal(t, mustParse(t, fmt.Sprintf(file, "switch: dc1", "failover", "watch_after_failover")), former)
	require.NotNil(t, former.FrontOf(&former.Listeners[0]))

	written, err := former.YAML()
	require.NoError(t, err)
	require.NotRegexp(t, "cutover|stop", string(written))

	_, err = Parse(fmt.Appendf(nil, file, "cutover: dc2", "stop", "watch_after_stop"))
	require.ErrorContains(t, err, `line 5: listeners[0].cutover: no mirror is named "dc2"`, "an error names the key as the file has it")
	_, err = Parse(fmt.Appendf(nil, file, "cutover: dc1\n    switch: dc2", "stop", "watch_after_stop"))
	require.ErrorContains(t, err, "switch is set under two names")
}
