//go:build long

//test:part logins

package e2e_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// The source has the usual principal of its own host, and the destination one with Lockstep's name. Lockstep logs in at
// both, and so does a client where the name fits.
func TestKerberos(t *testing.T) {
	const topic = "kerberos"
	testkafka.Require(t)
	ctx := withTimeout(t, 2*time.Minute)
	dir := t.TempDir()
	kdc := testkafka.StartKDC(t)
	hosts := filepath.Join(dir, "hosts")
	tlstest.Write(t, hosts, []byte("127.0.0.1 lockstep.test\n127.0.0.1 localhost\n"))
	jvm := []string{"-Djava.security.krb5.conf=" + kdc.Config, "-Djdk.net.hosts.file=" + hosts}
	broker := func(name, principal string) (*testkafka.Cluster, string) {
		ports, err := testkafka.ReservePorts(1)
		require.NoError(t, err)
		t.Cleanup(ports.Release)
		return testkafka.Start(t, testkafka.Options{
			Name:      name,
			JVMArgs:   jvm,
			Listeners: []testkafka.Listener{{Name: "SECURE", Protocol: "SASL_PLAINTEXT", Listen: ports.Addr(0), Advertised: ports.Addr(0)}},
			Props: map[string]string{
				"sasl.kerberos.service.name":                   "kafka",
				"connections.max.reauth.ms":                    fmt.Sprint(session.Milliseconds()),
				"listener.name.secure.sasl.enabled.mechanisms": "GSSAPI",
				"listener.name.secure.gssapi.sasl.jaas.config": testkafka.KerberosJAAS(principal, kdc.Add(principal)),
				"authorizer.class.name":                        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
				"super.users":                                  "User:ANONYMOUS;User:lockstep;User:mirror",
			},
		}), ports.Addr(0)
	}
	src, srcAddr := broker("source", "kafka/127.0.0.1")
	dst, dstAddr := broker("destination", "kafka/lockstep.test")
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	appendNumbers(ctx, t, src.Bootstrap(), topic, 0, 10)

	keytab := kdc.Add("lockstep/host", "-maxlife", "15 seconds")
	cache := kdc.Kinit("mirror", kdc.Add("mirror"))
	service := "kafka/lockstep.test"
	l := e2e.Prepare(t, &binary, e2e.Setup{Source: src, Destination: dst, Config: func(bootstrap string) string {
		return fmt.Sprintf(`listeners:
  - {address: %q, advertised_host: lockstep.test, broker_ports: %s}
clusters:
  - name: primary
    bootstrap: [%s]
    sasl: {mechanism: GSSAPI, username: mirror, kerberos: {ticket_cache_file: %s, config_file: %s}}
  - name: standby
    bootstrap: [%s]
    sasl: {mechanism: GSSAPI, username: lockstep/host@LOCKSTEP.TEST, kerberos: {keytab_file: %s, service: %s, config_file: %[5]s}}
mirrors:
  - name: dc1
    topics: {include: [kerberos]}
limits: {drain_timeout: 1s}
`, bootstrap, brokerPortsAfter(bootstrap), srcAddr, cache, kdc.Config, dstAddr, keytab, service)
	}})
	checkSays := func(code int, text string) {
		t.Helper()
		l.Reconfigure(func(*e2e.Setup) {})
		out, got := l.CLI(ctx, "check", "--json")
		require.Equal(t, code, got)
		require.Contains(t, out, text)
	}
	service = "kafka/unknown.test"
	checkSays(1, "set sasl.kerberos.service")
	service = "kafka/lockstep.test"
	current := kdc.NewKeys("lockstep/host")
	checkSays(1, "is the keytab current")
	require.NoError(t, os.Rename(current, keytab))
	checkSays(0, "cluster id")

	l.Launch()
	waitEndOf(ctx, t, adminOf(t, dst), l, topic, 10)

	// The KDC gives tickets only for the new keys now, so each one that it issues proves that the keytab was read again.
	require.NoError(t, os.Rename(kdc.NewKeys("lockstep/host"), keytab))
	issued := func() int {
		return len(regexp.MustCompile(`AS_REQ .* ISSUE: .* lockstep/host@`).FindAllString(kdc.Log(), -1))
	}
	before := issued()

	app := filepath.Join(dir, "app.properties")
	tlstest.Write(t, app, []byte("security.protocol=SASL_PLAINTEXT\nsasl.kerberos.service.name=kafka\nsasl.jaas.config="+
		testkafka.KerberosJAAS("app", kdc.Add("app"))))
	made, err := adminOf(t, dst).CreateACLs(ctx,
		kadm.NewACLs().Topics(topic).Groups("app").ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:app").AllowHosts("*").Operations(kadm.OpRead))
	require.NoError(t, err)
	require.NoError(t, made[0].Err)
	consume := func() string {
		_, port, err := net.SplitHostPort(l.Front())
		require.NoError(t, err)
		args, err := testkafka.Java(ctx, testkafka.DefaultVersion, t.TempDir())
		require.NoError(t, err)
		args = append(append(args, jvm...), "org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server", "lockstep.test:"+port,
			"--topic", topic, "--group", "app", "--from-beginning", "--max-messages",
			"10", "--timeout-ms", "60000", "--command-config", app)
		out, _ := exec.CommandContext(ctx, "java", args...).CombinedOutput() // its exit code is 0 after a refusal too
		return string(out)
	}
	require.Contains(t, consume(), "Authentication failed", "the source's principal has another name")

	await.Poll{Every: 200 * time.Millisecond}.Until(ctx, t, "the ticket is renewed twice", func() bool { return issued() >= before+2 })
	appendNumbers(ctx, t, src.Bootstrap(), topic, 10, 20)
	waitEndOf(ctx, t, adminOf(t, dst), l, topic, 20)
	require.EqualValues(t, 20, failOver(ctx, t, l, e2e.Standby, topic).LMO)
	require.Contains(t, consume(), "Processed a total of 10 messages")
}
