package secrets

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
)

const clientAuth = ", client_auth: required, client_ca_file: @/clients.pem"

func listenerCertificate(t *testing.T, stated []time.Duration) {
	run(t, func(r *rig) {
		r.write("passwords", "none")
		r.listenerTLS(", password_file: @/passwords")
		r.start()
		var shown string
		settings := &tls.Config{InsecureSkipVerify: true, VerifyConnection: func(c tls.ConnectionState) error {
			shown = c.PeerCertificates[0].Subject.CommonName
			return nil
		}}
		shows := func(want string) {
			r.Helper()
			r.open(settings)
			require.Equal(r, want, shown)
		}
		before := r.open(settings)

		r.ca.Files(r, r.dir, "listener", "second", instanceIP)
		time.Sleep(stated[0])
		shows("second")

		store, err := os.ReadFile("../../../../internal/config/tlsconf/testdata/broker.p12")
		require.NoError(r, err)
		tlstest.Write(r, r.path("listener.crt"), store)
		tlstest.Write(r, r.path("listener.key"), store)
		r.reports("no password opens it", "")
		shows("second")

		r.write("passwords", "store-secret")
		time.Sleep(stated[0])
		shows("broker")
		time.Sleep(time.Minute)
		require.NoError(r, r.ask(before))
		require.NotContains(r, r.lockstep("status"), "broken configuration")
	})
}

func clientCA(t *testing.T, stated []time.Duration) {
	works := stated[0]
	refuses := stated[1]
	silences := stated[2]
	closes := stated[3]
	run(t, func(r *rig) {
		old := tlstest.NewCA(r)
		kept := tlstest.NewCA(r)
		added := tlstest.NewCA(r)
		r.write("clients.pem", string(old.PEM), string(kept.PEM))
		r.listenerTLS(clientAuth)
		r.start()
		revoked, newcomer := r.client(old, "revoked"), r.client(added, "newcomer")
		resumed := false
		revoked.VerifyConnection = func(c tls.ConnectionState) error {
			resumed = c.DidResume
			return nil
		}
		control, first := r.open(r.client(kept, "control")), r.open(revoked)
		r.refused(newcomer)

		r.write("clients.pem", string(kept.PEM), string(old.PEM[:100]))
		r.reports("ends in the middle of a PEM block", "")
		require.NoError(r, r.ask(first), "a half-written file ends nothing")

		second := r.open(revoked)
		require.True(r, resumed, "the play needs a resumed session")
		polled := r.poll(r.open(revoked))
		r.write("clients.pem", string(kept.Renewed(r)), string(added.PEM))
		at := clock()
		at(works)
		r.open(newcomer)
		at(refuses)
		r.refused(revoked)
		at(silences)
		require.Error(r, r.ask(first))
		require.Error(r, r.ask(second))
		at(closes)
		require.True(r, over(polled), "a request that the broker keeps must not keep the connection")
		require.NoError(r, r.ask(control))
		require.Contains(r, r.node.ReadLog(), "reason=certificate_removed")
	})
}

func lastClientCA(t *testing.T, stated []time.Duration) {
	for name, revoke := range map[string]func(*rig){
		"emptied": func(r *rig) { r.write("clients.pem") },
		"deleted": func(r *rig) { r.remove("clients.pem") },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(r *rig) {
				r.write("clients.pem", string(r.ca.PEM))
				r.listenerTLS(clientAuth)
				r.start()
				client := r.client(r.ca, "app")
				open := r.open(client)

				revoke(r)
				time.Sleep(20 * time.Second)
				r.open(client)
				r.write("clients.pem", string(r.ca.PEM))
				time.Sleep(time.Minute)
				require.NoError(r, r.ask(open), "a file that is written slowly ends nothing")

				polled := r.poll(open)
				revoke(r)
				at := clock()
				at(stated[0])
				r.refused(client)
				at(stated[1])
				require.True(r, over(polled))
				require.Contains(r, r.lockstep("status"), "no client's certificate is accepted any more")
			})
		})
	}
}

// shownFor connects a client, and returns the certificate with a common name that its broker has seen.
func (r *rig) shownFor(settings *tls.Config, name string) *x509.Certificate {
	r.Helper()
	r.seen()
	r.open(settings)
	for _, c := range r.seen() {
		if c.Subject.CommonName == name {
			return c
		}
	}
	require.FailNow(r, "no broker has seen a certificate of "+name)
	return nil
}

func signedBy(c *x509.Certificate, ca *tlstest.CA) bool {
	_, err := c.Verify(x509.VerifyOptions{Roots: ca.Pool, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	return err == nil
}

func identityCA(t *testing.T, stated []time.Duration) {
	run(t, func(r *rig) {
		old, next := tlstest.NewCA(r), tlstest.NewCA(r)
		old.OwnFiles(r, r.dir, "issuer")
		r.write("clients.pem", string(r.ca.PEM))
		r.listenerTLS(clientAuth)
		r.brokersTLS()
		r.plan.ListenerKeys += ", client_identity: {ca_cert_file: @/issuer.crt, ca_key_file: @/issuer.key}"
		r.start()
		client := r.client(r.ca, "app")
		before := r.open(client)
		require.True(r, signedBy(r.shownFor(client, "app"), old))

		next.OwnFiles(r, r.dir, "issuer")
		time.Sleep(stated[0])
		require.True(r, signedBy(r.shownFor(client, "app"), next), "the certificate that was issued before is still shown")
		time.Sleep(time.Minute)
		require.NoError(r, r.ask(before))
	})
}

func brokerCertificate(t *testing.T, stated []time.Duration) {
	inEachForm(t, func(r *rig) {
		r.brokersTLS()
		r.ca.Files(r, r.dir, "shared", "apps")
		r.plan.ListenerKeys += ", broker_certificate: {cert_file: @/shared.crt, key_file: @/shared.key}"
		r.start()
		before := r.open(nil)

		next := tlstest.NewCA(r)
		next.Files(r, r.dir, "shared", "apps")
		time.Sleep(stated[0])
		require.True(r, signedBy(r.shownFor(nil, "apps"), next))

		next.Files(r, r.dir, "shared", "lockstep")
		r.reports("has the subject of Lockstep's own certificate", "")
		r.shownFor(nil, "apps")
		require.NoError(r, r.ask(before))

		polled := r.poll(before)
		next.Files(r, r.dir, "shared", "guests")
		time.Sleep(stated[1])
		require.True(r, over(polled))
		r.shownFor(nil, "guests")
		r.copies()
	})
}
