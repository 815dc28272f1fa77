package tlsconf

import (
	"crypto/x509"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
)

func TestParseSubject(t *testing.T) {
	for typed, want := range map[string]string{
		"User:cn = Ann , O=Example":        "CN=Ann,O=Example",
		`CN=*.a,O="Example, Inc."`:         `CN=*.a,O=Example\, Inc.`,
		"OU=b+CN=a,DC=example,DC=com":      "CN=a+OU=b,DC=example,DC=com",
		"emailAddress=a@b,2.5.4.3=ann":     "1.2.840.113549.1.9.1=#1603614062,CN=ann",
		"1.2.840.113549.1.9.1=#1603614062": "1.2.840.113549.1.9.1=#1603614062",
		"":                                 "", "ann": "", "XY=1": "", "CN=#zz": "",
	} {
		got, err := ParseSubject(typed)
		require.Equal(t, want, got)
		require.Equal(t, want == "", err != nil)
	}
}

// A subject can be typed as it is shown, and no other subject is shown alike.
func FuzzSubject(f *testing.F) {
	f.Add("ann", "Example")
	f.Add(`a,O=b\`, " #\x00\u00e4+ ")
	f.Add("", `"`)
	f.Fuzz(func(t *testing.T, a, b string) {
		if !utf8.ValidString(a) || !utf8.ValidString(b) {
			return // no certificate has these
		}
		seen := map[string]bool{}
		for _, pairs := range [][]any{
			{"CN", a},
			{"O", b, "CN", a},
			{"CN", a, "O", b},
			{"CN", b, "CN", a},
			{"CN", a + ",O=" + b},
			{"CN", a + " "},
		} {
			text := Subject(&x509.Certificate{RawSubject: tlstest.Subject(t, pairs...)})
			require.False(t, seen[text], text)
			seen[text] = true
			again, err := ParseSubject(text)
			require.NoError(t, err)
			require.Equal(t, text, again)
		}
	})
}

func TestThePrincipalOfASubjectKeepsWhatWasTyped(t *testing.T) {
	for _, c := range []struct {
		typed, want string
		certain     bool
	}{
		{"User:cn = Ann , O=Example", "CN=Ann,O=Example", true},
		{"emailAddress=a@b,CN=ann", "1.2.840.113549.1.9.1=#1603614062,CN=ann", true},
		{"2.5.4.5=#130431323334,CN=ann", "2.5.4.5=#130431323334,CN=ann", false},
		{"serialNumber=1234,CN=ann", "2.5.4.5=#0c0431323334,CN=ann", false},
		{"OU=b+CN=a", "OU=b+CN=a", false},
		{"ann", "", false},
	} {
		got, certain := Principal(c.typed)
		require.Equal(t, c.want, got)
		require.Equal(t, c.certain, certain, c.typed)
	}
}
