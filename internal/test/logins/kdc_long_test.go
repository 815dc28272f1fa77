//go:build long

//test:part logins

package logins

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// MIT's KDC gives a ticket with a krb5.conf in the style of RHEL 9, also for a keytab that lacks the strongest key.
func TestTicketsWithOrdinaryFiles(t *testing.T) {
	kdc := testkafka.StartKDC(t)
	kdc.Add("kafka/broker.test")
	whole := kdc.Add("app")
	keys, err := keytab.Load(whole)
	require.NoError(t, err)
	for i, e := range slices.Backward(keys.Entries) {
		if e.Key.KeyType != etypeID.AES128_CTS_HMAC_SHA1_96 {
			keys.Entries = slices.Delete(keys.Entries, i, i+1)
		}
	}
	part, err := keys.Marshal()
	require.NoError(t, err)

	dir := filepath.Dir(write(t, "crypto-policies",
		"[libdefaults]\npermitted_enctypes = aes256-cts-hmac-sha384-192 aes128-cts-hmac-sha256-128 aes256-cts-hmac-sha1-96 aes128-cts-hmac-sha1-96\n"))
	require.NoError(t, os.Symlink(kdc.Config, filepath.Join(dir, "realm.conf")))
	conf := write(t, "krb5.conf", "includedir "+dir+
		"/\n[libdefaults]\n dns_canonicalize_hostname = fallback\n ticket_lifetime = 24h\n renew_lifetime = 7d\n forwardable = true\n")
	for _, file := range []string{whole, write(t, "keytab", string(part))} {
		m, err := brokerlogin.Mechanism(config.SASL{
			Mechanism: "GSSAPI",
			Username:  "app",
			Kerberos:  config.Kerberos{ConfigFile: conf, KeytabFile: file},
		})
		require.NoError(t, err)
		_, token, err := m.Authenticate(t.Context(), "broker.test:9092")
		require.NoError(t, err, kdc.Log())
		require.Contains(t, string(token), "broker.test")
	}
}
