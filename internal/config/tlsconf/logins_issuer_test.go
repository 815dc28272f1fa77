package tlsconf

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
)

func testIssuer(t *testing.T, ca *tlstest.CA, dir string, exclude ...string) *Issuer {
	t.Helper()
	o := IssuerOptions{Own: &OwnNames{}}
	o.CertFile, o.KeyFile = ca.OwnFiles(t, dir, "issuer")
	for _, text := range exclude {
		n, err := ParseName(text)
		require.NoError(t, err)
		o.Exclude = append(o.Exclude, n)
	}
	i, err := NewIssuer("test", o)
	require.NoError(t, err)
	return i
}

func clientNamed(t *testing.T, pairs ...any) *x509.Certificate {
	t.Helper()
	c, err := tls.X509KeyPair(tlstest.NewCA(t).IssueRaw(t, tlstest.Subject(t, pairs...), "client.example"))
	require.NoError(t, err)
	return c.Leaf
}

// issuedBy returns the certificate that a client gets, after verifying it as a broker would at that time.
func issuedBy(t *testing.T, i *Issuer, ca *tlstest.CA, client *x509.Certificate) *x509.Certificate {
	t.Helper()
	got, err := i.Issue(client)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(got.Certificate[0])
	require.NoError(t, err)
	_, err = cert.Verify(x509.VerifyOptions{
		Roots:       ca.Pool,
		CurrentTime: i.now(),
		KeyUsages:   []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	require.NoError(t, err)
	return cert
}

func encoded(tag int, text string) asn1.RawValue { return asn1.RawValue{Tag: tag, Bytes: []byte(text)} }

func TestIssuedCertificates(t *testing.T) {
	dir, ca := t.TempDir(), tlstest.NewCA(t)
	i, now := testIssuer(t, ca, dir), time.Now()
	i.now = func() time.Time { return now }
	client := clientNamed(t, "CN", encoded(asn1.TagT61String, "J\xfcrgen"), "O", "Example, Inc.", "OU", "a", "OU", "b")
	first := issuedBy(t, i, ca, client)
	require.Equal(t, client.RawSubject, first.RawSubject)
	require.False(t, first.IsCA)
	require.Empty(t, first.DNSNames)
	require.Equal(t, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, first.ExtKeyUsage)
	require.Equal(t, certLifetime+clockSkew, first.NotAfter.Sub(first.NotBefore))
	require.Equal(t, first.Raw, issuedBy(t, i, ca, client).Raw, "it is signed once")

	now = now.Add(certLifetime * 3 / 4)
	require.True(t, issuedBy(t, i, ca, client).NotAfter.After(first.NotAfter), "it is renewed before it ends")

	next := tlstest.NewCA(t)
	next.OwnFiles(t, dir, "issuer")
	_, _ = i.Reload() // A change counts at the second look.
	changed, err := i.Reload()
	require.NoError(t, err)
	require.True(t, changed)
	issuedBy(t, i, next, client)

	next.Files(t, dir, "issuer", "no authority")
	_, err = NewIssuer("test", i.o)
	require.ErrorContains(t, err, "is not the certificate of an authority")
	_, _ = i.Reload()
	changed, _ = i.Reload()
	require.False(t, changed)
	issuedBy(t, i, next, client)

	now = now.Add(48 * time.Hour)
	_, err = i.Issue(client)
	require.ErrorContains(t, err, "its certificate has expired")
	client.NotAfter = now.Add(time.Hour)
	_, err = i.Issue(client)
	require.ErrorContains(t, err, "issuer.crt expired at")
}

func TestIssuerKeepsABoundedNumber(t *testing.T) {
	i := testIssuer(t, tlstest.NewCA(t), t.TempDir())
	for n := range maxCachedCerts - 2 {
		i.cache[fmt.Sprint(n)] = &cachedCert{}
	}
	for n := range 5 {
		_, err := i.Issue(clientNamed(t, "CN", fmt.Sprint("app-", n)))
		require.NoError(t, err)
	}
	require.Len(t, i.cache, maxCachedCerts)
}

func TestRefusedNames(t *testing.T) {
	dir, ca := t.TempDir(), tlstest.NewCA(t)
	i := testIssuer(t, ca, dir, "User:CN=admin", "o = io.strimzi", `CN=ops\, night,OU="a+b"`,
		"root", "2.5.4.11=#0c03766970", `CN=J\C3\BCrgen`)
	own := ClientOptions{}
	own.CertFile, own.KeyFile = ca.Files(t, dir, "own", "lockstep")
	files, err := NewClient("own", own)
	require.NoError(t, err)
	i.o.Own.AddCertificate(own.CertFile, files)
	i.o.Own.AddUser("mirror-user")
	i.o.Own.AddUser("OU=robots,O=Example")
	for name, x := range map[string]struct {
		subject []any
		want    error
	}{
		"own":                   {[]any{"CN", "lockstep"}, ErrOwnName},
		"in UTF-8":              {[]any{"CN", encoded(asn1.TagUTF8String, "lockstep")}, ErrOwnName},
		"in UTF-16":             {[]any{"CN", encoded(asn1.TagBMPString, "\x00l\x00o\x00c\x00k\x00s\x00t\x00e\x00p")}, ErrOwnName},
		"as Java reads UTF-16":  {[]any{"CN", encoded(asn1.TagBMPString, "lockstep")}, ErrOwnName},
		"in capitals":           {[]any{"CN", " LOCKSTEP "}, ErrOwnName},
		"with look-alikes":      {[]any{"CN", "ｌoc\u212a\u200bſtep"}, ErrOwnName},
		"with more attributes":  {[]any{"O", "Other", "CN", "lockstep"}, ErrOwnName},
		"as a second name":      {[]any{"CN", "app", "CN", "lockstep"}, ErrOwnName},
		"a SASL user":           {[]any{"CN", "Mirror-User"}, ErrOwnName},
		"a user like a subject": {[]any{"O", "example", "OU", "robots"}, ErrOwnName},
		"excluded":              {[]any{"OU", "x", "CN", "admin"}, ErrExcluded},
		"with a dotless i":      {[]any{"CN", "admın"}, ErrExcluded},
		"by organisation":       {[]any{"O", "io.strimzi", "CN", "my-cluster-kafka"}, ErrExcluded},
		"with escapes":          {[]any{"CN", "ops,  night", "OU", "a+b"}, ErrExcluded},
		"by a bare name":        {[]any{"CN", "root"}, ErrExcluded},
		"by number":             {[]any{"CN", "app", "OU", "VIP"}, ErrExcluded},
		"in Latin-1":            {[]any{"CN", encoded(asn1.TagT61String, "J\xfcrgen")}, ErrExcluded},
		"decomposed":            {[]any{"CN", "Ju\u0308rgen"}, ErrExcluded},
		"a longer name":         {[]any{"CN", "lockstep-app"}, nil},
		"another attribute":     {[]any{"CN", "app", "OU", "admin"}, nil},
		"half of an entry":      {[]any{"CN", "ops, night"}, nil},
	} {
		_, err := i.Issue(clientNamed(t, x.subject...))
		require.ErrorIs(t, err, x.want, name)
	}
	require.ErrorContains(t, i.Admit(clientNamed(t)), "has no subject")

	renewed := clientNamed(t, "CN", "renewed")
	issuedBy(t, i, ca, renewed)
	ca.Files(t, dir, "own", "renewed")
	_, _ = i.o.Own.Reload() // A change counts at the second look.
	_, err = i.o.Own.Reload()
	require.NoError(t, err)
	_, err = i.Issue(renewed)
	require.ErrorIs(t, err, ErrOwnName, "a certificate in the cache is no way in")
	require.ErrorIs(t, i.Admit(clientNamed(t, "CN", "lockstep")), ErrOwnName, "the former name keeps its rights at the brokers")
}

// An entry that would exclude nobody is an error.
func TestNamesThatCantBeRead(t *testing.T) {
	for _, text := range []string{"", "User:", "*", "CN=", "CN=admin*", "/CN=admin", "CN=a,b", "NAME=a", "CN=#zz", `CN="a`, "2.05.4.3=a"} {
		_, err := ParseName(text)
		require.Error(t, err, text)
	}
}
