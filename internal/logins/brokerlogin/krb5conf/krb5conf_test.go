package krb5conf

import (
	"errors"
	"io/fs"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// internal/test/logins compares realms and KDCs with Java's.

// fromText reads a krb5.conf that can include only itself.
func fromText(text string) (*Config, error) {
	return read("krb5.conf", func(path string) ([]byte, error) {
		if path != "krb5.conf" {
			return nil, fs.ErrNotExist
		}
		return []byte(text), nil
	})
}

func TestAValueThatIsNotUnderstoodSpoilsNoOther(t *testing.T) {
	c, err := fromText("\ufeffinclude krb5.conf\ninclude absent\n[libdefaults]\ndns_canonicalize_hostname = fallback\nticket_lifetime = 2h # short\n" +
		"udp_preference_limit = 1\r[realms]\r\nA = {\nkdc = [::1]\nkdc = ::2\nkdc = k:750*\n}\n")
	require.NoError(t, err)
	l := c.LibDefaults
	require.Equal(t, []any{2 * time.Hour, 1, true}, []any{l.TicketLifetime, l.UDPPreferenceLimit, l.DNSLookupKDC})
	require.Equal(t, []string{"[::1]:88", "[::2]:88", "k:750"}, c.KDCs("A"))
	require.ErrorIs(t, errors.Join(c.Unread...), fs.ErrNotExist)
	require.Len(t, c.Unread, 1)

	_, err = fromText("[libdefaults]\n\nforwardable")
	require.ErrorContains(t, err, "krb5.conf, line 3")
	_, err = fromText("")
	require.ErrorContains(t, err, "krb5.conf has no settings")
}

func TestEncryptionTypes(t *testing.T) {
	for line, want := range map[string][]int32{
		"": {18, 17, 20, 19, 16, 23},
		"default_tkt_enctypes = aes128-cts-hmac-sha1-96,AES256-CTS, camellia256-cts-cmac": {17, 18},
		"default_tkt_enctypes = DEFAULT -des3 -rc4 -aes-sha2":                             {18, 17},
		"permitted_enctypes = aes256-cts-hmac-sha384-192 aes-sha1":                        {18, 17, 20},
	} {
		c, err := fromText("[libdefaults]\nrdns = false\n" + line)
		require.NoError(t, err)
		require.Equal(t, want, c.LibDefaults.DefaultTktEnctypeIDs, line)
	}
}

// No file makes the parser or gokrb5's panic, and each KDC has a port.
func FuzzConfig(f *testing.F) {
	f.Add("include a\n[libdefaults]\ndefault_realm = \"A\"\nclockskew = 1:30\npermitted_enctypes = aes -rc4\n[realms]\nA =\n{\nkdc = k, l:1\n}\n[domain_realm]\n.a = A")
	f.Fuzz(func(t *testing.T, text string) {
		if strings.Contains(text, "includedir") {
			return // it would list this machine's folders
		}
		c, err := fromText(text)
		if err != nil {
			return
		}
		c.RealmOf(text)
		for _, r := range c.Realms {
			for _, kdc := range r.KDC {
				_, _, err := net.SplitHostPort(kdc)
				require.True(t, err == nil || strings.HasSuffix(kdc, ":88"), kdc)
			}
		}
	})
}
