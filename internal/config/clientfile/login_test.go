package clientfile

import (
	"encoding/binary"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// internal/test/logins has the cases that Kafka's own classes can judge without a KDC.

// ticketCache returns a cache of version 4 that has a principal and no tickets.
func ticketCache(realm, name string) string {
	b := []byte{5, 4, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1}
	for _, s := range []string{realm, name} {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(s))), s...)
	}
	return string(b)
}

func TestKerberosEntries(t *testing.T) {
	cache := write(t, "cache", ticketCache("R", "held"))
	t.Setenv("KRB5CCNAME", "FILE:"+cache)
	client := write(t, "client", "bootstrap.servers=a:1\nsecurity.protocol=SASL_PLAINTEXT\n")
	read := func(options string) (*Cluster, error) {
		return Read([]string{
			client, write(t, "jaas", `KafkaClient { a.PlainLoginModule optional username="u"; b.Krb5LoginModule required `+options+"; };"),
		})
	}
	for options, want := range map[string]config.SASL{
		`useKeyTab=true keyTab="file:/k" principal="m@R"`: {Username: "m@R", Kerberos: config.Kerberos{KeytabFile: "/k"}},
		`useKeyTab=false keyTab="/k" useTicketCache=true principal="m@R"`: {
			Username: "m@R",
			Kerberos: config.Kerberos{TicketCacheFile: cache},
		},
		`useTicketCache=true`: {Username: "held@R", Kerberos: config.Kerberos{TicketCacheFile: cache}},
	} {
		c, err := read(options)
		require.NoError(t, err, options)
		want.Mechanism = "GSSAPI"
		require.Equal(t, want, c.Login.SASL, options)
	}
	_, err := read(`useTicketCache=true ticketCache="` + write(t, "half", ticketCache("R", "held")[:14]) + `"`)
	require.ErrorContains(t, err, "GSSAPI needs a principal")
}

func TestWhatALoginLeavesOutIsNamed(t *testing.T) {
	c, err := Read([]string{
		write(t, "client", scram+"ssl.keystore.type=PKCS11"),
		write(t, "jaas", `KafkaClient { M required username="u" password="c4nary"; };`),
	})
	require.NoError(t, err)
	require.Equal(t, "mirror", c.Login.SASL.Username)
	require.Regexp(t, `not carried over: KafkaClient, acks, ssl.keystore.type$`, strings.Join(c.Warnings, "\n"))
}

// A section in a comment changes nothing, whatever it holds.
func FuzzJAASFiles(f *testing.F) {
	f.Add(`KafkaClient { M required username="old" password='${/}'; N optional; };`)
	f.Fuzz(func(t *testing.T, text string) {
		if entries, _, err := kafkaClientSection(text); err == nil {
			_, _ = parseSection(entries, "PLAIN")
		}
		comment := "/*" + strings.ReplaceAll(text, "*/", "* /") + "*/"
		entries, isJAAS, err := kafkaClientSection(comment + `KafkaClient { M required username="app"; };` + comment)
		require.NoError(t, err)
		require.True(t, isJAAS)
		require.Equal(t, `M required username = "app" ;`, entries)
	})
}
