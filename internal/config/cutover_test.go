package config

import (
	"fmt"
	"strings"
	"testing"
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
		{"cutover: dc1", "old:9092", `address: "old:9644"`, ""},
		{"cutover: dc1, broker_certificate: {cert_file: a, key_file: b}", "old:9092", `address: "https://old"`, ""},
		{"cutover: dc1, broker_certificate: {cert_file: own.pem, key_file: b}", "old:9092", "", "is Lockstep's own"},
		{"cutover: dc1, close_at_switch: true", "old:9092", `address: "old:9644"`, ""},
		{"close_at_switch: true", "old:9092", "", "listeners[0].close_at_switch: only a front is switched"},
		{"cutover: dc2", "old:9092", "", `listeners[0].cutover: no mirror is named "dc2"`},
		{"cutover: dc1", "127.0.0.1:9092", "", "lead to itself"},
		{"cutover: dc1", "old:9092", "token_file: t", "source_admin.address"},
		{"cutover: dc1", "old:9092", `address: "ftp://old"`, "source_admin.address"},
		{"cutover: dc1", "old:9092", `address: "old:9644", mirror: "a b"`, "source_admin.mirror"},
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
