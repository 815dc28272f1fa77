//go:build long

//test:part logins

package e2e_test

import (
	"crypto/tls"
	"encoding/asn1"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// brokerPortsAfter returns the broker_ports of a Lockstep with this bootstrap address.
func brokerPortsAfter(bootstrap string) string {
	port := netip.MustParseAddrPort(bootstrap).Port()
	return fmt.Sprintf("%d-%d", port+2, port+15)
}

// The ACLs of two clusters tell clients apart by their certificates, before and after a switch.
func TestClientsKeepTheirIdentity(t *testing.T) {
	const topic = "identity"
	ctx, dir := withTimeout(t, 2*time.Minute), t.TempDir()
	ca, clientCA := tlstest.NewCA(t), tlstest.NewCA(t)
	src, srcAddr := secureKafka(t, ca, dir)
	dst, dstAddr := secureKafka(t, ca, dir)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	for _, c := range []*testkafka.Cluster{src, dst} {
		for user, op := range map[string]kadm.ACLOperation{`User:CN=writer,O=Müller\, Inc.`: kadm.OpWrite, "User:CN=reader": kadm.OpRead} {
			made, err := adminOf(t, c).CreateACLs(ctx,
				kadm.NewACLs().Topics(topic).ResourcePatternType(kadm.ACLPatternLiteral).Allow(user).AllowHosts("*").Operations(op))
			require.NoError(t, err)
			require.NoError(t, made[0].Err)
		}
	}
	tlstest.Write(t, filepath.Join(dir, "clients-ca.pem"), clientCA.PEM)
	ca.OwnFiles(t, dir, "issuer")
	ca.Files(t, dir, "own", "lockstep")
	ca.Files(t, dir, "server", "server", "127.0.0.1")
	ca.Files(t, dir, "primary", "lockstep")
	l := e2e.Start(t, &binary, e2e.Setup{Config: func(bootstrap string) string {
		return strings.ReplaceAll(fmt.Sprintf(`listeners:
  - address: %s
    broker_ports: %s
    tls: {enabled: true, cert_file: DIR/server.crt, key_file: DIR/server.key, client_ca_file: DIR/clients-ca.pem, client_auth: optional}
    client_identity: {ca_cert_file: DIR/issuer.crt, ca_key_file: DIR/issuer.key, exclude: ["CN=admin"]}
clusters:
  - name: primary
    bootstrap: [%s]
    tls: {enabled: true, ca_file: DIR/ca.pem, cert_file: DIR/primary.crt, key_file: DIR/primary.key}
  - name: standby
    bootstrap: [%s]
    tls: {enabled: true, ca_file: DIR/ca.pem, cert_file: DIR/own.crt, key_file: DIR/own.key}
mirrors:
  - name: dc1
    topics: {include: [identity]}
limits: {drain_timeout: 1s}
`, bootstrap, brokerPortsAfter(bootstrap), srcAddr, dstAddr), "DIR", dir)
	}})
	as := func(signer *tlstest.CA, subject ...any) []kgo.Opt {
		settings := &tls.Config{RootCAs: ca.Pool}
		if signer != nil {
			cert, err := tls.X509KeyPair(signer.IssueRaw(t, tlstest.Subject(t, subject...)))
			require.NoError(t, err)
			settings.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }
		}
		return []kgo.Opt{
			kgo.SeedBrokers(l.Bootstrap()), kgo.DialTLSConfig(settings), kgo.DefaultProduceTopic(topic), kgo.DisableIdempotentWrite(),
		}
	}
	// ping connects once, and asks the broker something.
	ping := func(opts []kgo.Opt) error {
		cl, err := kgo.NewClient(append(opts, kgo.RequestRetries(0))...)
		require.NoError(t, err)
		defer cl.Close()
		return cl.Ping(ctx)
	}
	until := func(what string, opts []kgo.Opt, getsIn bool) {
		t.Helper()
		await.Poll{Every: 200 * time.Millisecond}.Until(ctx, t, what, func() bool { return (ping(opts) == nil) == getsIn })
	}
	var lost disconnects
	writer := franzAt(t, l.Bootstrap(), append(as(clientCA, "O", "Müller, Inc.", "CN", "writer"), kgo.WithHooks(&lost))...)
	reader := franzAt(t, l.Bootstrap(), append(as(clientCA, "CN", "reader"), kgo.ConsumeTopics(topic))...)
	rightsHold := func(at *testkafka.Cluster, offset int64) {
		t.Helper()
		require.NoError(t, writer.ProduceSync(ctx, kgo.StringRecord("mine")).FirstErr())
		wantOffsets(ctx, t, reader, offset, offset+1)
		require.Greater(t, end(ctx, t, at.Bootstrap(), topic), offset)
		require.ErrorIs(t, reader.ProduceSync(ctx, kgo.StringRecord("not mine")).FirstErr(), kerr.TopicAuthorizationFailed)
		namesake := franzAt(t, l.Bootstrap(), as(clientCA, "O", "Other", "CN", "writer")...)
		require.ErrorIs(t, namesake.ProduceSync(ctx, kgo.StringRecord("not mine")).FirstErr(), kerr.TopicAuthorizationFailed)
		for name, opts := range map[string][]kgo.Opt{
			"Lockstep's subject":  as(clientCA, "CN", "lockstep"),
			"in another encoding": as(clientCA, "CN", asn1.RawValue{Tag: asn1.TagBMPString, Bytes: []byte("lockstep")}),
			"an excluded one":     as(clientCA, "O", "Example", "CN", "Admin"),
			"an unverified one":   as(tlstest.NewCA(t), "CN", "reader"),
			"no certificate":      as(nil),
		} {
			require.Error(t, ping(opts), name)
		}
	}

	l.WaitState(ctx, topic, 1, "MIRRORING")
	rightsHold(src, 0)
	before := lost.n.Load()
	l.Switch(ctx, "--to", e2e.Standby)
	rightsHold(dst, 1)
	require.Equal(t, before, lost.n.Load(), "the writer's connections stay open")
	l.WaitPosition(ctx, topic, 0, 2) // the primary follows
	require.Contains(t, l.Log(), "would get Lockstep's rights")
	require.Contains(t, l.Log(), "client_identity.exclude names it")

	out, _ := l.CLI(ctx, "check", "--json")
	require.Equal(t, 2, strings.Count(out, "the brokers accept its certificates"))
	tlstest.NewCA(t).OwnFiles(t, dir, "issuer")
	out, code := l.CLI(ctx, "check", "--json")
	require.Equal(t, 1, code)
	require.Equal(t, 2, strings.Count(out, "does not accept its certificates"))
	until("the new authority is in use", as(clientCA, "CN", "reader"), false)
	ca.OwnFiles(t, dir, "issuer")
	until("the old authority is back", as(clientCA, "CN", "reader"), true)

	later := as(clientCA, "CN", "later")
	require.NoError(t, ping(later))
	ca.Files(t, dir, "primary", "later")
	until("a new certificate has made it Lockstep's name", later, false)
	require.NoError(t, ping(as(clientCA, "CN", "reader")))
}

// The standby trusts another issuer than the one of the clients' certificate, and has no ACL for them.
func TestARefusedCertificateAndAMissingRightForbidTheSwitch(t *testing.T) {
	ctx, dirs := withTimeout(t, 3*time.Minute), [2]string{t.TempDir(), t.TempDir()}
	ca, otherCA := tlstest.NewCA(t), tlstest.NewCA(t)
	src, srcAddr := secureKafka(t, ca, dirs[0])
	dst, dstAddr := secureKafka(t, otherCA, dirs[1])
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), "orders", 1, nil))
	grant := func(c *testkafka.Cluster) {
		made, err := adminOf(t, c).CreateACLs(ctx,
			kadm.NewACLs().Topics("orders").ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:CN=app").AllowHosts("*").Operations(kadm.OpWrite))
		require.NoError(t, err)
		require.NoError(t, made[0].Err)
	}
	grant(src)
	ca.Files(t, dirs[0], "app", "app")
	ca.Files(t, dirs[0], "own", "lockstep")
	otherCA.Files(t, dirs[1], "own", "lockstep")
	l := e2e.Start(t, &binary, e2e.Setup{Config: func(bootstrap string) string {
		return strings.NewReplacer("OLD", dirs[0], "NEW", dirs[1]).Replace(fmt.Sprintf(`listeners:
  - address: %s
    broker_ports: %s
    broker_certificate: {cert_file: OLD/app.crt, key_file: OLD/app.key}
clusters:
  - name: primary
    bootstrap: [%s]
    tls: {enabled: true, ca_file: OLD/ca.pem, cert_file: OLD/own.crt, key_file: OLD/own.key}
  - name: standby
    bootstrap: [%s]
    tls: {enabled: true, ca_file: NEW/ca.pem, cert_file: NEW/own.crt, key_file: NEW/own.key}
mirrors:
  - name: dc1
    topics: {include: [orders]}
    acls: {enabled: false}
limits: {drain_timeout: 1s}
`, bootstrap, brokerPortsAfter(bootstrap), srcAddr, dstAddr))
	}})
	l.WaitState(ctx, "orders", 1, "MIRRORING")
	shop := franzAt(t, l.Bootstrap(), kgo.ClientID("shop"), kgo.DefaultProduceTopic("orders"))
	require.NoError(t, shop.ProduceSync(ctx, kgo.StringRecord("before")).FirstErr())
	checkSays := func(code int, pattern string) {
		t.Helper()
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			out, got := l.CLI(ctx, "switch", "--to", e2e.Standby, "--check")
			assert.Regexp(c, pattern, strings.Join(strings.Fields(out), " "))
			assert.Equal(c, code, got, out)
		}, 45*time.Second, time.Second)
	}
	checkSays(1, `client "shop".*"User:CN=app" Write on topic "orders"`)
	grant(dst)
	checkSays(1, `client "shop".*answered a trial with the alert.*issuer of the certificate "CN=app".*--try-logins`)

	tlstest.Write(t, filepath.Join(dirs[1], "ca.pem"), slices.Concat(otherCA.PEM, ca.PEM))
	require.NoError(t, dst.Stop(1))
	require.NoError(t, dst.StartBroker(ctx, 1))
	require.NoError(t, shop.ProduceSync(ctx, kgo.StringRecord("meanwhile")).FirstErr())
	l.WaitPosition(ctx, "orders", 0, 2)
	out, _ := l.CLI(ctx, "switch", "--to", e2e.Standby, "--check", "--try-logins")
	require.NotContains(t, out, "would refuse", "one request is enough")
	checkSays(0, "Ready to switch: yes")
	l.Switch(ctx, "--to", e2e.Standby)
	require.NoError(t, shop.ProduceSync(ctx, kgo.StringRecord("after")).FirstErr())
}
