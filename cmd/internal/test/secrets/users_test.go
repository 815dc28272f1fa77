package secrets

import (
	"crypto/tls"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
)

// swap makes Lockstep verify the logins at the cluster in use. Each name has an account there, and the password "first" both for
// that and for its clients.
func (r *rig) swap(names ...string) {
	r.brokersSASL()
	r.keysOf[0] = ", client_logins: swap"
	r.plan.Lines = []string{"users_file: @/*.yaml"}
	for _, name := range names {
		r.plan.Fake = append(r.plan.Fake, kfake.Superuser("SCRAM-SHA-256", "account-"+name, "first"))
		r.write(name, "first")
		r.write("account-"+name, "first")
	}
}

func entry(name, client string) string {
	return fmt.Sprintf("  - {client: {%s}, at: {old: {sasl: {mechanism: SCRAM-SHA-256, username: account-%s, password_file: account-%[2]s}}}}", client, name)
}

func withPassword(name string) string { return entry(name, "username: "+name+", password_file: "+name) }

func as(user, password string) sasl.Mechanism {
	return plain.Auth{User: user, Pass: password}.AsMechanism()
}

// revokes expects that a change keeps a client out, and then closes even a connection whose request the broker keeps.
func (r *rig) revokes(change func(), refuses, closes time.Duration, settings *tls.Config, login ...sasl.Mechanism) {
	r.Helper()
	idle, polled := r.open(settings, login...), r.poll(r.open(settings, login...))
	change()
	at := clock()
	at(refuses)
	require.Error(r, r.ask(idle))
	r.refused(settings, login...)
	at(closes)
	require.True(r, over(polled))
}

func clientPassword(t *testing.T, stated []time.Duration) {
	works := stated[0]
	refuses := stated[1]
	refusesEmptied := stated[2]
	closes := stated[3]
	run(t, func(r *rig) {
		r.swap("ann")
		r.write("users.yaml", "users:", withPassword("ann"))
		r.start()
		r.write("ann", "first", "second")
		time.Sleep(works)
		control := r.open(nil, as("ann", "second"))
		r.revokes(func() { r.write("ann", "second") }, refuses, closes, nil, as("ann", "first"))
		require.NoError(r, r.ask(control))
		r.revokes(func() { r.write("ann") }, refusesEmptied, closes, nil, as("ann", "second"))
	})
}

func userEntry(t *testing.T, stated []time.Duration) {
	works := stated[0]
	refuses := stated[1]
	refusesEmptied := stated[2]
	closes := stated[3]
	run(t, func(r *rig) {
		r.swap("ann", "bob")
		r.write("users.yaml", "users:", withPassword("ann"))
		r.start()
		r.refused(nil, as("bob", "first"))
		r.write("users.yaml", "users:", withPassword("ann"), withPassword("bob"))
		time.Sleep(works)
		control := r.open(nil, as("bob", "first"))
		r.revokes(func() { r.write("users.yaml", "users:", withPassword("bob")) }, refuses, closes, nil, as("ann", "first"))
		require.NoError(r, r.ask(control))
		r.revokes(func() { r.write("users.yaml") }, refusesEmptied, closes, nil, as("bob", "first"))
	})
}

func certificateEntry(t *testing.T, stated []time.Duration) {
	run(t, func(r *rig) {
		r.swap("ann", "bob")
		r.write("clients.pem", string(r.ca.PEM))
		r.listenerTLS(clientAuth)
		ann, bob := entry("ann", "subject: CN=ann"), entry("bob", "subject: CN=bob")
		r.write("users.yaml", "users:", ann)
		r.start()
		r.refused(r.client(r.ca, "bob"))
		r.write("users.yaml", "users:", ann, bob)
		time.Sleep(stated[0])
		control := r.open(r.client(r.ca, "bob"))
		r.revokes(func() { r.write("users.yaml", "users:", bob) }, stated[1], stated[2], r.client(r.ca, "ann"))
		require.NoError(r, r.ask(control))
	})
}

func accountPassword(t *testing.T, stated []time.Duration) {
	for name, revoke := range map[string]func(*rig){
		"emptied": func(r *rig) { r.write("account-ann") },
		"deleted": func(r *rig) { r.remove("account-ann") },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(r *rig) {
				r.swap("ann")
				r.write("users.yaml", "users:", withPassword("ann"))
				r.start()
				before := r.open(nil, as("ann", "first"))
				r.setPassword("account-ann", "second")
				r.refused(nil, as("ann", "first"))
				r.write("account-ann", "second")
				time.Sleep(stated[0])
				r.open(nil, as("ann", "first"))
				require.NoError(r, r.ask(before))

				revoke(r)
				time.Sleep(stated[1])
				require.Error(r, r.ask(before))
				r.refused(nil, as("ann", "first"))
			})
		})
	}
}

// accountSecrets plays the rows of Lockstep's own logins with those that it makes for users.
func accountSecrets(t *testing.T, _ []time.Duration) {
	forUser := maker(func(s config.SASL) (sasl.Mechanism, error) { return brokerlogin.ForUser(s, "") })
	all := rows(t)
	for secret, play := range map[string]func(*testing.T, []time.Duration){
		"Lockstep's OAuth token":         forUser.tokenFile,
		"Lockstep's OAuth client secret": forUser.clientSecret,
		"Lockstep's AWS keys":            forUser.awsFile,
		"Lockstep's Kerberos keys":       forUser.kerberosKeys,
	} {
		own := all[slices.IndexFunc(all, func(r row) bool { return r.secret == secret })]
		t.Run(secret, func(t *testing.T) { play(t, own.times) })
	}
}
