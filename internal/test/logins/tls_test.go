package logins

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// sample returns the path of a file that make-stores in its folder has written.
func sample(name string) string {
	return filepath.Join("..", "..", "config", "tlsconf", "testdata", name)
}

func text(t *testing.T, names ...string) (all string) {
	t.Helper()
	for _, name := range names {
		b, err := os.ReadFile(sample(name))
		require.NoError(t, err)
		all += string(b)
	}
	return all
}

func pair(t *testing.T, name string) tls.Certificate {
	t.Helper()
	c, err := tls.LoadX509KeyPair(sample(name+".pem"), sample(name+".key"))
	require.NoError(t, err)
	return c
}

// issue signs a certificate, which is valid now unless the template says otherwise.
func issue(t *testing.T, by tls.Certificate, c x509.Certificate) tls.Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	c.NotBefore = time.Now().Add(-2 * time.Hour)
	c.NotAfter = cmp.Or(c.NotAfter, time.Now().Add(time.Hour))
	c.BasicConstraintsValid = true
	if by.Leaf == nil {
		by.Leaf, by.PrivateKey = &c, key
	}
	der, err := x509.CreateCertificate(rand.Reader, &c, by.Leaf, key.Public(), by.PrivateKey)
	require.NoError(t, err)
	leaf, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return tls.Certificate{Certificate: append([][]byte{der}, by.Certificate...), PrivateKey: key, Leaf: leaf}
}

func named(common string, dns ...string) x509.Certificate {
	return x509.Certificate{Subject: pkix.Name{CommonName: common}, DNSNames: dns}
}

// meet plays the other side of a handshake, and returns the subject that it was shown.
func meet(
	t *testing.T,
	side func(net.Conn, *tls.Config) *tls.Conn,
	cfg *tls.Config,
	connect func(port int) error,
) (subject string, _ error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		c, err := l.Accept()
		if err != nil {
			return // the files were refused
		}
		defer c.Close()
		conn := side(c, cfg)
		if conn.HandshakeContext(t.Context()) == nil && len(conn.ConnectionState().PeerCertificates) > 0 {
			subject = conn.ConnectionState().PeerCertificates[0].Subject.CommonName
		}
		_ = c.(*net.TCPConn).CloseWrite()
		_, _ = io.Copy(io.Discard, c)
	}()
	err = connect(l.Addr().(*net.TCPAddr).Port)
	require.NoError(t, l.Close())
	<-done
	return subject, err
}

func trustsBroker(t *testing.T, r reader, file, host string, broker tls.Certificate) error {
	_, err := meet(t, tls.Server, &tls.Config{Certificates: []tls.Certificate{broker}}, func(port int) error {
		return r.dial(t, file, port, host)
	})
	return err
}

func trustsClient(t *testing.T, r reader, file string, client tls.Certificate) error {
	cfg := &tls.Config{
		InsecureSkipVerify:   true,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &client, nil },
	}
	_, err := meet(t, tls.Client, cfg, func(port int) error { return r.accept(t, file, port) })
	return err
}

func location(kind, path, password string) string {
	lines := "ssl." + kind + ".location=" + path
	if password != "" {
		lines += "\nssl." + kind + ".password=" + password
	}
	if ext := strings.ToUpper(filepath.Ext(path)[1:]); ext == "PEM" || ext == "JCEKS" { // the default type reads the other two
		lines += "\nssl." + kind + ".type=" + ext
	}
	return lines
}

func truststore(name, password string) string { return location("truststore", sample(name), password) }

func keystore(name, password string) string { return location("keystore", sample(name), password) }

// truststores shows each store three certificates, as a broker's and as a client's: one of each authority, and the very
// one in broker.p12, which company has signed.
func truststores(t *testing.T, r reader) {
	others := []struct {
		name string
		tls.Certificate
	}{
		{"company", issue(t, pair(t, "company"), named("other", "broker.test"))},
		{"clients", issue(t, pair(t, "clients"), named("other", "broker.test"))},
		{"broker", pair(t, "broker")},
	}
	saved := func(content string) string { return location("truststore", write(t, "ca.pem", content), "") }
	ca, company := text(t, "company.pem"), both("company broker")
	withUses := func(uses string) string {
		return string(pem.EncodeToMemory(&pem.Block{
			Type:  "TRUSTED CERTIFICATE",
			Bytes: slices.Concat(pair(t, "company").Leaf.Raw, []byte(uses)),
		}))
	}
	const serverAuth = "\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x01"
	for name, x := range map[string]struct {
		lines string
		result
	}{
		"a key and a trusted entry, PKCS12": {truststore("key-and-entry.p12", "store-secret"), both("clients broker")},
		"a key and a trusted entry, JKS":    {truststore("key-and-entry.jks", "store-secret"), both("clients broker")},
		"a key with its chain":              {truststore("broker.p12", "store-secret"), both("broker")},
		"another's key with its chain":      {truststore("openssl.p12", "store-secret"), both(refused)},
		"another's key with its chain, JKS": {truststore("keystore.jks", "store-secret"), both(refused)},
		"a key whose issuer is an entry":    {truststore("authority-first.p12", "store-secret"), company},
		"certificates that are no entries":  {truststore("openssl-no-key.p12", "store-secret"), both(refused)},
		"PKCS12":                            {truststore("truststore.p12", "trust-secret"), company},
		"PKCS12 without its password":       {truststore("truststore.p12", ""), both(refused)},
		"PKCS12 with a wrong password":      {truststore("truststore.p12", "wrong"), both(refused)},
		"PKCS12 that has no password":       {truststore("truststore-no-password.p12", ""), company},
		"PKCS12 that needs no password":     {truststore("truststore-no-password.p12", "changeit"), company},
		"PKCS12 in BER":                     {location("truststore", inBER(t, "truststore.p12"), "trust-secret"), company},
		"JKS":                               {truststore("truststore.jks", "trust-secret"), company},
		"JKS without its password":          {truststore("truststore.jks", ""), company},
		"JKS with a wrong password": {truststore("truststore.jks", "wrong"), result{
			company.want, refused, "tls.password_file doesn't say which password is meant for which store",
		}},
		"PEM":                      {truststore("company.pem", ""), company},
		"PEM of two":               {saved(text(t, "clients.pem") + "# the next\n" + ca), both("company clients broker")},
		"PEM with a key and chain": {saved(text(t, "broker.key", "broker.pem", "company.pem")), company},
		"PEM of the broker itself": {truststore("broker.pem", ""), both("broker")},
		"PEM from Windows":         {saved("\ufeff" + strings.ReplaceAll(ca, "\n", "\r\n")), company},
		"PEM that is indented":     {saved("  " + strings.ReplaceAll(ca, "\n", "\n  ")), company},
		"PEM on one line":          {saved(strings.ReplaceAll(ca, "\n", " ")), company},
		"PEM joined without a line": {saved(strings.TrimSpace(ca) + text(t, "clients.pem")), result{
			"company clients broker", company.want, "the file names both, and Kafka overlooks the second",
		}},
		"PEM in a property": {
			"ssl.truststore.type=PEM\nssl.truststore.certificates=" + strings.ReplaceAll(ca, "\n", " \\\n"), company,
		},
		"PEM with OpenSSL's uses": {saved(withUses("\x30\x0c\x30\x0a" + serverAuth)), company},
		"PEM that OpenSSL rejects": {saved(withUses("\x30\x0c\xa0\x0a" + serverAuth)), result{
			refused, company.want, "the file says that the authority must not be trusted, which Java doesn't read",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			file := properties(t, x.lines, keystore("broker.p12", "store-secret"))
			for _, trusts := range []func(tls.Certificate) error{
				func(c tls.Certificate) error { return trustsBroker(t, r, file, "broker.test", c) },
				func(c tls.Certificate) error { return trustsClient(t, r, file, c) },
			} {
				var trusted []string
				var why error
				for _, other := range others {
					err := trusts(other.Certificate)
					why = errors.Join(why, err)
					if err == nil {
						trusted = append(trusted, other.name)
					}
				}
				x.check(t, r, strings.Join(trusted, " "), why)
			}
		})
	}
}

// inBER writes a PKCS12 store again as Bouncy Castle and NSS do, with open lengths and its content in pieces.
func inBER(t *testing.T, name string) string {
	var pfx struct {
		Version asn1.RawValue
		Safe    struct {
			Type    asn1.RawValue
			Content []byte `asn1:"tag:0,explicit"`
		}
		MAC asn1.RawValue
	}
	_, err := asn1.Unmarshal([]byte(text(t, name)), &pfx)
	require.NoError(t, err)
	ber := "\x30\x80" + string(pfx.Version.FullBytes) + "\x30\x80" + string(pfx.Safe.Type.FullBytes) + "\xa0\x80\x24\x80"
	for piece := range slices.Chunk(pfx.Safe.Content, 100) {
		ber += string([]byte{asn1.TagOctetString, byte(len(piece))}) + string(piece)
	}
	return write(t, "ber.p12", ber+strings.Repeat("\x00", 6)+string(pfx.MAC.FullBytes)+"\x00\x00")
}

// keystores finds out whom a broker sees, which verifies the chain and trusts company unless the case says otherwise.
func keystores(t *testing.T, r reader) {
	const keyPassword = "\nssl.key.password=key-secret"
	saved := func(names ...string) string { return location("keystore", write(t, "key.pem", text(t, names...)), "") }
	locked := func(key string) string { return saved(key, "second.pem") + keyPassword }
	continued := func(name string) string { return strings.ReplaceAll(text(t, name), "\n", " \\\n") + "\n" }
	app, second := both("app"), both("second")
	onlyHere := func(want string) result { return result{want, refused, "librdkafka's users have such files"} }
	for name, x := range map[string]struct {
		lines, trusting string
		result
	}{
		"PKCS12 of OpenSSL 3":       {keystore("openssl.p12", "store-secret"), "", app},
		"PKCS12 of OpenSSL 1":       {keystore("openssl-legacy.p12", "store-secret"), "", app},
		"PKCS12 of Java 8":          {keystore("java8.p12", "store-secret"), "", app},
		"PKCS12 in BER":             {location("keystore", inBER(t, "openssl.p12"), "store-secret"), "", app},
		"PKCS12 with other ciphers": {keystore("openssl-sha512.p12", "store-secret"), "", onlyHere("app")},
		"PKCS12 without encryption": {
			keystore("openssl-plain.p12", "store-secret"), "", result{app.want, "nobody", "Java overlooks a key that is not encrypted"},
		},
		"PKCS12 that has no password": {keystore("openssl-no-password.p12", ""), "", onlyHere("app")},
		"PKCS12, wrong password":      {keystore("openssl.p12", "wrong"), "", both(refused)},
		"the authority first":         {keystore("authority-first.p12", "store-secret"), "", app},
		"JKS":                         {keystore("keystore.jks", "store-secret") + keyPassword, "", app},
		"JKS, no password of the key": {keystore("keystore.jks", "store-secret"), "", both(refused)},
		"JKS, wrong password":         {keystore("keystore.jks", "wrong") + keyPassword, "", both(refused)},
		"JKS, password in Cyrillic": {
			keystore("cyrillic.jks", `\u043f\u0430\u0440\u043e\u043b\u044c-\u043a\u043b\u044e\u0447\u0430`), "", app,
		},
		"JCEKS": {keystore("keystore.jceks", "store-secret") + keyPassword, "", app},
		// The page "Mutual TLS authentication" of Amazon MSK has a JKS truststore without a password, and PKCS12 under the name .jks.
		"as for Amazon MSK": {
			location("keystore", write(t, "kafka.client.keystore.jks", text(t, "java8.p12")), "store-secret") +
				"\nssl.key.password=store-secret", "", app,
		},
		"a key of another authority":  {keystore("openssl.p12", "store-secret"), "clients", both("nobody")},
		"two keys, the first issuer":  {keystore("two-issuers.p12", "store-secret"), "company", app},
		"two keys, the second issuer": {keystore("two-issuers.p12", "store-secret"), "clients", second},
		"two keys of one issuer": {keystore("two-users.p12", "store-secret"), "", result{
			refused, "app", "Java's choice of the user follows from the keys' types and a hash table",
		}},
		"PEM":                   {saved("app.key", "app.pem"), "", app},
		"PEM with the key last": {saved("app.pem", "app.key"), "", app},
		"PEM in properties": {
			"ssl.keystore.type=PEM\nssl.keystore.certificate.chain=" + continued("second.pem") +
				"ssl.keystore.key=" + continued("SHA1-3DES.key") + keyPassword, "clients", second,
		},
		"PEM, SHA1-3DES":      {locked("SHA1-3DES.key"), "clients", second},
		"PEM, MD5-DES":        {locked("MD5-DES.key"), "clients", second},
		"PEM, SHA1-RC2-128":   {locked("SHA1-RC2-128.key"), "clients", second},
		"PEM, SHA1-RC4-128":   {locked("SHA1-RC4-128.key"), "clients", second},
		"PEM, scrypt":         {locked("scrypt.key"), "clients", onlyHere("second")},
		"PEM, traditional":    {locked("traditional.key"), "clients", onlyHere("second")},
		"PEM, wrong password": {locked("SHA1-3DES.key") + "2", "clients", both(refused)},
	} {
		t.Run(name, func(t *testing.T) {
			broker := &tls.Config{
				Certificates: []tls.Certificate{pair(t, "broker")},
				ClientAuth:   tls.VerifyClientCertIfGiven,
				ClientCAs:    x509.NewCertPool(),
			}
			broker.ClientCAs.AddCert(pair(t, cmp.Or(x.trusting, "company")).Leaf)
			file := properties(t, truststore("truststore.jks", ""), x.lines)
			subject, err := meet(t, tls.Server, broker, func(port int) error { return r.dial(t, file, port, "broker.test") })
			if err == nil {
				subject = cmp.Or(subject, "nobody")
			}
			x.check(t, r, subject, err)
		})
	}
}

const trusted = "trusted"

func verdict(err error) string {
	if err != nil {
		return refused
	}
	return trusted
}

func hostNames(t *testing.T, r reader) {
	company := pair(t, "company")
	by := func(c x509.Certificate) tls.Certificate { return issue(t, company, c) }
	bound := issue(t, company, x509.Certificate{
		Subject:             pkix.Name{CommonName: "bound"},
		IsCA:                true,
		PermittedDNSDomains: []string{"kafka.test"},
	})
	withAddress, twoNames := named("b1.kafka.test"), x509.Certificate{}
	withAddress.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)}
	for _, name := range []string{"b1.kafka.test", "b2.kafka.test"} {
		twoNames.Subject.ExtraNames = append(twoNames.Subject.ExtraNames, pkix.AttributeTypeAndValue{
			Type:  asn1.ObjectIdentifier{2, 5, 4, 3},
			Value: name,
		})
	}
	const off = "ssl.endpoint.identification.algorithm="
	yes, no := both(trusted), both(refused)
	for name, x := range map[string]struct {
		broker     tls.Certificate
		host, line string
		result
	}{
		"a DNS name":                       {by(named("x", "b1.kafka.test")), "b1.kafka.test", "", yes},
		"another DNS name":                 {by(named("x", "b2.kafka.test")), "b1.kafka.test", "", no},
		"a common name":                    {by(named("B1.kafka.test")), "b1.Kafka.test", "", yes},
		"a common name without a dot":      {by(named("kafka")), "kafka", "", yes},
		"another common name":              {by(named("b2.kafka.test")), "b1.kafka.test", "", no},
		"a common name beside a DNS name":  {by(named("b1.kafka.test", "b2.kafka.test")), "b1.kafka.test", "", no},
		"a common name beside an address":  {by(withAddress), "b1.kafka.test", "", yes},
		"the last common name":             {by(twoNames), "b2.kafka.test", "", yes},
		"the first common name":            {by(twoNames), "b1.kafka.test", "", no},
		"an address":                       {by(withAddress), "127.0.0.1", "", yes},
		"another address":                  {by(withAddress), "127.0.0.2", "", no},
		"an address as the common name":    {by(named("127.0.0.1")), "127.0.0.1", "", no},
		"a wildcard":                       {by(named("*.kafka.test")), "b1.kafka.test", "", yes},
		"a wildcard for two parts":         {by(named("*.test")), "b1.kafka.test", "", no},
		"a wildcard in a part":             {by(named("x", "b*.kafka.test")), "b1.kafka.test", "", yes},
		"a wildcard in another part":       {by(named("x", "c*.kafka.test")), "b1.kafka.test", "", no},
		"a wildcard at the end":            {by(named("b1.kafka.*")), "b1.kafka.test", "", no},
		"only a wildcard":                  {by(named("*")), "kafka", "", no},
		"within the authority's names":     {issue(t, bound, named("b1.kafka.test")), "b1.kafka.test", "", yes},
		"outside of the authority's names": {issue(t, bound, named("b1.bank.test")), "b1.bank.test", "", no},
		"no check":                         {by(named("x", "y")), "b1.kafka.test", off, yes},
		"no check, at an address":          {by(named("x")), "127.0.0.1", off, yes},
		"no check, another authority":      {issue(t, pair(t, "clients"), named("b1.kafka.test")), "b1.kafka.test", off, no},
		"no check, expired": {
			by(x509.Certificate{Subject: pkix.Name{CommonName: "x"}, NotAfter: time.Now().Add(-time.Hour)}), "x", off, no,
		},
		"two wildcards": {
			by(named("x", "*.*.test")), "b1.kafka.test", "",
			result{trusted, refused, "Java 25 takes a wildcard only in the first part, but Java 17 in any"},
		},
		"none, another authority": {issue(t, pair(t, "clients"), named("x")), "x", off + "none", no},
		"none": {
			by(named("x")), "b1.kafka.test", off + "none", result{trusted, refused, "it is librdkafka's word for no check"},
		},
		"the check by its name": {by(named("x")), "b1.kafka.test", off + "HTTPS", no},
	} {
		t.Run(name, func(t *testing.T) {
			err := trustsBroker(t, r, properties(t, truststore("company.pem", ""), x.line), x.host, x.broker)
			x.check(t, r, verdict(err), err)
		})
	}
}

// chains shows a listener clients' certificates that lead to an authority in its file.
func chains(t *testing.T, r reader) {
	company, ago := pair(t, "company"), time.Now().Add(-time.Hour)
	subject := pkix.Name{CommonName: "client"}
	below := func(ca tls.Certificate) tls.Certificate { return issue(t, ca, named("client")) }
	middle := issue(t, company, x509.Certificate{Subject: pkix.Name{CommonName: "middle"}, IsCA: true})
	old := issue(t, tls.Certificate{}, x509.Certificate{Subject: pkix.Name{CommonName: "old"}, IsCA: true, NotAfter: ago})
	alone, own := below(middle), issue(t, tls.Certificate{}, named("own"))
	alone.Certificate = alone.Certificate[:1]
	yes, no := both(trusted), both(refused)
	for name, x := range map[string]struct {
		ca, client tls.Certificate
		result
	}{
		"with its intermediate":    {company, below(middle), yes},
		"without its intermediate": {company, alone, no},
		"a trusted intermediate":   {middle, alone, yes},
		"signed by itself":         {own, own, yes},
		"signed by a trusted leaf": {pair(t, "broker"), below(pair(t, "broker")), no},
		"signed by another leaf":   {company, below(pair(t, "broker")), no},
		"expired":                  {company, issue(t, company, x509.Certificate{Subject: subject, NotAfter: ago}), no},
		"for servers only": {
			company, issue(t, company, x509.Certificate{Subject: subject, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}), no,
		},
		"for signatures": {
			company, issue(t, company, x509.Certificate{Subject: subject, KeyUsage: x509.KeyUsageDigitalSignature}), yes,
		},
		"not for signatures": {
			company, issue(t, company, x509.Certificate{Subject: subject, KeyUsage: x509.KeyUsageKeyAgreement}), no,
		},
		"an expired authority": {
			old, below(old), result{refused, trusted, "Java ignores the dates of what is in its truststore, and Go and OpenSSL don't"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			ca := write(t, "ca.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: x.ca.Leaf.Raw})))
			err := trustsClient(t, r, properties(t, location("truststore", ca, ""), keystore("broker.p12", "store-secret")), x.client)
			x.check(t, r, verdict(err), err)
		})
	}
}
