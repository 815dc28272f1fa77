package brokerlogin

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/gssapi"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/types"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// TestKerberos in cmd/internal/test/e2e has the real KDC and the real brokers.

func krb5Conf(t *testing.T, kdc string) string {
	return write(t, "krb5.conf", "[libdefaults]\n default_realm = TEST\n dns_lookup_kdc = false\n udp_preference_limit = 1\n[realms]\n TEST = {\n  kdc = "+kdc+"\n }\n")
}

func keytabOf(t *testing.T, user string) string {
	t.Helper()
	keys := keytab.New()
	require.NoError(t, keys.AddEntry(user, "TEST", "password", time.Now(), 1, etypeID.AES256_CTS_HMAC_SHA1_96))
	b, err := keys.Marshal()
	require.NoError(t, err)
	return string(b)
}

func TestKerberosFilesAreCheckedAtTheStart(t *testing.T) {
	conf, good := krb5Conf(t, "127.0.0.1:1"), keytabOf(t, "lockstep")
	for name, x := range map[string]struct{ user, keytab, cache, want string }{
		"good":            {user: "lockstep", keytab: good},
		"another user":    {user: "other@TEST", keytab: good, want: "has no key of other@TEST"},
		"another realm":   {user: "lockstep@ELSEWHERE", keytab: good, want: "names no kdc of the realm ELSEWHERE"},
		"half a keytab":   {user: "lockstep", keytab: "\x05\x02\x00\x00\x00\x70" + canary, want: "is no keytab"},
		"half a cache":    {user: "lockstep", cache: "\x05\x04\x00\x0c\x00", want: "is no ticket cache"},
		"text as a cache": {user: "lockstep", cache: canary, want: "is no ticket cache"},
	} {
		k := config.Kerberos{ConfigFile: conf, KeytabFile: write(t, "keytab", x.keytab)}
		if x.cache != "" {
			k.KeytabFile, k.TicketCacheFile = "", write(t, "cache", x.cache)
		}
		_, err := Mechanism(config.SASL{Mechanism: "GSSAPI", Username: x.user, Kerberos: k})
		if x.want == "" {
			require.NoError(t, err, name)
			continue
		}
		require.ErrorContains(t, err, x.want, name)
		require.NotContains(t, err.Error(), canary, name)
	}
}

func TestASilentKDCHoldsNoLogin(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { _ = silent.Close() }()
	m, err := Mechanism(config.SASL{Mechanism: "GSSAPI", Username: "lockstep", Kerberos: config.Kerberos{
		ConfigFile: krb5Conf(t, silent.Addr().String()), KeytabFile: write(t, "keytab", keytabOf(t, "lockstep")),
	}})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { _, _, err := m.Authenticate(ctx, "broker:9092"); ended <- err }()
	c, err := silent.Accept()
	require.NoError(t, err)
	defer func() { _ = c.Close() }()
	cancel()
	require.ErrorIs(t, <-ended, context.Canceled)
}

func TestServicePrincipals(t *testing.T) {
	for service, want := range map[string]string{
		"":                    "kafka/b1.example",
		"events":              "events/b1.example",
		"kafka/all.example@R": "kafka/all.example@R",
	} {
		require.Equal(t, want, newKerberos(config.SASL{Kerberos: config.Kerberos{Service: service}}).serviceAt("B1.example.:9092"))
	}
}

// A broker that could not read the ticket is not believed.
func TestTheBrokerProvesItself(t *testing.T) {
	key := func(first byte) types.EncryptionKey {
		return types.EncryptionKey{KeyType: etypeID.AES256_CTS_HMAC_SHA1_96, KeyValue: append([]byte{first}, make([]byte, 31)...)}
	}
	answer := func(signer byte, layers byte) error {
		offer := gssapi.WrapToken{Flags: 1, EC: 12, Payload: []byte{layers, 1, 0, 0}}
		require.NoError(t, offer.SetCheckSum(key(signer), keyusage.GSSAPI_ACCEPTOR_SEAL))
		b, err := offer.Marshal()
		require.NoError(t, err)
		_, _, err = kerberosSession{key(1)}.Challenge(b)
		return err
	}
	require.NoError(t, answer(1, 7))
	require.ErrorContains(t, answer(2, 7), "is not signed with the ticket's key")
	require.ErrorContains(t, answer(1, 4), "demands a SASL security layer")
}
