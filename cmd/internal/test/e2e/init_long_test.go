//go:build long

//test:part logins

package e2e_test

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pavlo-v-chernykh/keystore-go/v4"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"software.sslmate.com/src/go-pkcs12"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/check"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// Kafka's tool and Lockstep log in with files of the same form, so both must make the same of these escapes.
const (
	oddPassword        = `c4nary "ä" \ #=;`
	oddPasswordInAFile = `c4nary \\"\u00e4\\" \\\\ #=;`
)

func newFirstHour(t *testing.T) *firstHour {
	h := newFolder(t)
	ca := tlstest.NewCA(t)
	block, _ := pem.Decode(ca.PEM)
	authority, err := x509.ParseCertificate(block.Bytes)
	require.NoError(t, err)
	p12, err := pkcs12.Modern.EncodeTrustStore([]*x509.Certificate{authority}, "c4nary-store")
	require.NoError(t, err)
	var jks bytes.Buffer
	store := keystore.New()
	require.NoError(t, store.SetTrustedCertificateEntry("ca", keystore.TrustedCertificateEntry{
		Certificate: keystore.Certificate{Type: "X.509", Content: block.Bytes},
	}))
	require.NoError(t, store.Store(&jks, []byte("never told")))
	h.save("trust.p12", string(p12))
	h.save("trust.jks", jks.String())

	for role, trust := range map[string]string{
		"source":      "ssl.truststore.location=trust.jks",
		"destination": "ssl.truststore.type=PKCS12\nssl.truststore.location=trust.p12\nssl.truststore.password=c4nary-store",
	} {
		c, address := saslKafka(t, ca, t.TempDir(), role, map[string]string{
			"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS;User:admin",
			"listener.name.secure.scram-sha-512.connections.max.reauth.ms": "0", "broker.session.timeout.ms": "30000",
			"group.initial.rebalance.delay.ms": "0", // the check of a switch warns of any other value, and the tests allow no warning
		})
		for _, user := range []string{"admin", "mirror", "narrow"} {
			made, err := adminOf(t, c).AlterUserSCRAMs(h.ctx, nil, []kadm.UpsertSCRAM{
				{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: oddPassword},
			})
			require.NoError(t, err)
			require.NoError(t, made.Error())
			h.save(role+"-"+user+".properties", fmt.Sprintf(`bootstrap.servers=%s
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
    username="%s" \
    password="%s";
%s
`, address, user, oddPasswordInAFile, trust))
		}
		if role == "source" {
			require.NoError(t, content.CreateTopic(h.ctx, c.Bootstrap(), "shop.orders", 1, map[string]string{"retention.ms": "-1"}))
			put(h.ctx, t, c.Bootstrap(), "shop.orders", 0, "first")
			commitOffset(h.ctx, t, c.Bootstrap(), "billing", "shop.orders", 1, -1)
		}
	}
	java, err := testkafka.Java(h.ctx, testkafka.DefaultVersion, t.TempDir())
	require.NoError(t, err)
	for i := range java {
		java[i] = problem.Quote(java[i])
	}
	h.save("kafka-acls.sh", "#!/bin/sh\nexec java "+strings.Join(java, " ")+" org.apache.kafka.tools.AclCommand \"$@\"\n")
	return h
}

// grant runs the commands that an output has, as they stand.
func (h *firstHour) grant(output string) {
	h.Helper()
	commands := regexp.MustCompile(`(?m)^#? +(kafka-acls\.sh .*)`).FindAllStringSubmatch(output, -1)
	require.NotEmpty(h, commands, output)
	for _, c := range commands {
		h.run(c[1])
	}
}

// checkIsQuiet allows only the warnings that one broker causes, and those about the given subjects.
func (h *firstHour) checkIsQuiet(file string, subjects ...string) {
	h.Helper()
	var findings []check.Finding
	require.NoError(h, json.Unmarshal([]byte(h.run("lockstep check --json --config "+file)), &findings))
	for _, f := range findings {
		expected := strings.Contains(f.Detail, "of 3 replicas") || slices.Contains(subjects, f.What)
		require.True(h, f.Level == check.OK || expected, "%s: %+v", file, f)
	}
}

// switchIsQuiet allows only the reminder that there is no way back yet.
func (h *firstHour) switchIsQuiet(flags string) {
	h.Helper()
	var c switchover.Check
	require.NoError(h, json.Unmarshal(h.await("lockstep switch --mirror dc1 --check --json"+flags), &c))
	require.NotEmpty(h, c.Gates)
	for _, g := range c.Gates {
		reminder := g.Name == "way back" && flags == ""
		require.True(h, g.Level == switchover.OK || reminder, "%+v", g)
	}
}

// The rights that init prints for a file with both clusters are enough for a round trip, and check stays quiet.
func TestFirstHourWithBothDirections(t *testing.T) {
	h := newFirstHour(t)
	h.grant(h.once(fmt.Sprintf(`lockstep init --standby --source source-narrow.properties --destination destination-narrow.properties `+
		`--topics 'shop\..*' --address %[1]s:19092 --admin-address %[1]s:9644`, h.host), "^Wrote"))
	h.checkIsQuiet("lockstep.yaml")
	h.serve("lockstep serve")
	for _, to := range []string{"standby", "primary"} {
		h.say("lockstep status", "^(Ready to fail over:|Moved to standby: a failover now) loses")
		h.switchTo(to)
		h.say("lockstep status", "^(Ready to fail over:|Moved to standby: a failover now) loses")
		h.checkIsQuiet("lockstep.yaml")
	}
	h.once("lockstep check --wide", "cluster primary has the clients")
}

// olderFile returns the folder's configuration in the form without clusters, and with a second listener that is no front.
func (h *firstHour) olderFile() string {
	c, err := config.Load(filepath.Join(h.dir, "lockstep.yaml"))
	require.NoError(h, err)
	plain := c.Listeners[0]
	plain.Address = h.host + ":19192"
	plain.BrokerPorts = config.PortRange{First: 19200, Last: 19249}
	plain.FrontMirror = ""
	older := config.Default()
	older.Listeners = append(c.Listeners, plain)
	older.Destination = c.Destination
	older.Mirrors = c.Mirrors
	older.Admin = c.Admin
	older.Instance = c.Instance
	text, err := older.YAML()
	require.NoError(h, err)
	require.NotContains(h, string(text), "clusters:")
	return string(text)
}

// From two clusters with SASL_SSL, SCRAM and an authorizer to a green verdict takes three commands and no editor. The
// rights that init and peer print are enough for everything that follows.
func TestFirstHour(t *testing.T) {
	h := newFirstHour(t)
	initAs := func(user, flags string) string {
		return h.run(fmt.Sprintf("lockstep init --one-way --source source-%[1]s.properties --destination destination-%[1]s.properties "+
			"--address %[2]s:19092 --admin-address %[2]s:9644 %[3]s", user, h.host, flags))
	}
	require.NotContains(t, initAs("admin", "--config admin.yaml"), "kafka-acls.sh", "a super user lacks nothing")

	const some = `--config narrow.yaml --topics 'shop\..*' --standby`
	h.grant(initAs("narrow", some))
	h.checkIsQuiet("narrow.yaml")
	require.NotContains(t, initAs("narrow", some+" --force"), "kafka-acls.sh")

	said := initAs("mirror", "")
	t.Log(said, h.read("lockstep.yaml"))
	require.NotContains(t, said+h.read("lockstep.yaml"), "c4nary")
	h.grant(said)
	first := h.serve("lockstep serve")
	require.Contains(t, string(h.await("lockstep status --check")), "Ready to fail over")

	h.checkIsQuiet("lockstep.yaml")
	h.switchIsQuiet("")
	h.run("lockstep verify --mirror dc1")
	require.NoError(t, first.Stop(time.Minute))

	// Only an older file takes a peer.
	h.save("lockstep.yaml", h.olderFile())
	h.serve("lockstep serve")
	h.await("lockstep status --check")
	peer := h.run("lockstep peer --mirror dc1 --address " + h.host + ":19392")
	t.Log(peer)
	h.save("peer.yaml", peer)
	h.grant(peer)
	require.NotContains(t,
		h.run("lockstep init --one-way --config back.yaml --source destination-mirror.properties --destination source-mirror.properties"),
		"kafka-acls.sh", "the peer's rights are complete before it has copied any ACL")
	h.serve("lockstep serve --config peer.yaml")
	// These are the changes that the peer's comments ask for.
	trust := regexp.MustCompile(`(?m)^# +(tls: .*)`).FindStringSubmatch(peer)[1]
	admin := regexp.MustCompile(`(?m)^# +(address: .*)`).FindStringSubmatch(peer)[1]
	oldSource := regexp.MustCompile(`(?m)^    source:\n      bootstrap: .*\n      tls:\n(        .*\n)+`)
	h.save("next.yaml", oldSource.ReplaceAllLiteralString(h.read("lockstep.yaml"),
		fmt.Sprintf("    source_admin: {%s}\n    source:\n      bootstrap: %s:19392\n      %s\n", admin, h.host, trust)))
	h.await("lockstep check --config next.yaml")
	h.run("mv next.yaml lockstep.yaml")
	h.await(`sh -c 'lockstep list --json | grep -q :19392'`)
	h.switchIsQuiet("")
	h.run("lockstep switch --mirror dc1 --max-pause 60s")
	h.await("lockstep status --check --config peer.yaml") // a switch is refused while the peer aligns a topic
	h.switchIsQuiet(" --back")
	h.checkIsQuiet("peer.yaml", "deletions") // Like the migration's file, it lacks topics.undo_for.
	h.run("lockstep switch --mirror dc1 --back --max-pause 60s")
}
