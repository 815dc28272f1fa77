package clientfile

import (
	"cmp"
	"encoding/pem"
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/store"
)

// tls leaves the stores where they are, so that Lockstep follows their renewal.
func (c *Cluster) tls(r *reader) {
	t := &c.Login.TLS
	t.Enabled = true
	r.find("ssl.truststore.type", "ssl.keystore.type") // a store's content tells its type

	if p := r.find("ssl.ca.location"); p != nil && p.value == "probe" {
		p.value = "" // the system's authorities
	}
	t.CAFile = cmp.Or(r.path("ssl.truststore.location", "ssl.ca.location"),
		c.inlinePEM(r, "ca.pem", "ssl.truststore.certificates", "ssl.ca.pem"))
	if info, err := os.Stat(t.CAFile); err == nil && info.IsDir() {
		c.note("%s is a folder, so the system's authorities are trusted instead. If they don't know the brokers, set tls.ca_file", t.CAFile)
		t.CAFile = ""
	}
	keystore := r.path("ssl.keystore.location")
	t.CertFile = cmp.Or(keystore, r.path("ssl.certificate.location"),
		c.inlinePEM(r, "certificate.pem", "ssl.keystore.certificate.chain", "ssl.certificate.pem"))
	t.KeyFile = cmp.Or(keystore, r.path("ssl.key.location"), c.inlinePEM(r, "key.pem", "ssl.keystore.key", "ssl.key.pem"), t.CertFile)

	passwords := []string{r.get("ssl.truststore.password"), r.get("ssl.keystore.password"), r.get("ssl.key.password")}
	passwords = slices.Compact(slices.DeleteFunc(passwords, func(p string) bool { return p == "" }))
	t.PasswordFile = c.keep("store-passwords", strings.Join(passwords, "\n"))

	const algorithm = "ssl.endpoint.identification.algorithm"
	if name := r.get(algorithm); r.find(algorithm) != nil && (name == "" || strings.EqualFold(name, "none")) {
		t.SkipHostNameCheck = true
		c.note("As in the file, the names in the brokers' certificates are not checked, only their chains (tls.skip_host_name_check)")
	}
	t.InsecureSkipVerify = strings.EqualFold(r.get("enable.ssl.certificate.verification"), "false")
	if t.InsecureSkipVerify {
		c.note("As in the file, the brokers' certificates are not verified. Replace tls.insecure_skip_verify with tls.ca_file before you rely on it")
	}
	r.find("ssl.protocol")
	if r.get("ssl.enabled.protocols") == "TLSv1.3" {
		t.MinVersion = config.TLS13
	}
}

// inlinePEM keeps PEM that stands in a property, where it has lost its line ends.
func (c *Cluster) inlinePEM(r *reader, name string, keys ...string) string {
	text := r.get(keys...)
	var whole []byte
	for _, block := range store.Blocks(strings.ReplaceAll(text, `\n`, " ")) {
		whole = append(whole, pem.EncodeToMemory(block)...)
	}
	if text != "" && whole == nil {
		r.fail(r.find(keys...).bad("it is not PEM from -----BEGIN to -----END: end each of its lines but the last with a backslash"))
	}
	return c.keep(name, strings.TrimSpace(string(whole)))
}

// endpointAuthorities returns the file of authorities for a token endpoint, which has a truststore of its own in the
// JAAS entry. sasl.oauth has no password for a store, so the authorities in a locked one are copied.
func (c *Cluster) endpointAuthorities(from *credentials) string {
	from.take("ssl.truststore.type", "oauth.ssl.truststore.type", "ssl.protocol")
	path := cmp.Or(from.path("https.ca.location"), from.file("ssl.truststore.location", "oauth.ssl.truststore.location"))
	password := from.text("ssl.truststore.password", "oauth.ssl.truststore.password")
	file, err := config.ReadFile(path)
	if err != nil {
		return path // the login says what is wrong with it
	}
	if _, err := store.Authorities(file, []string{""}); err == nil || password == "" {
		return path
	}
	certs, err := store.Authorities(file, []string{password})
	if errors.Is(err, store.ErrPassword) {
		err = errors.New("its ssl.truststore.password doesn't open it")
	}
	if err != nil {
		from.fail(from.entry.bad("%s: %v", path, err))
		return ""
	}
	var copied []byte
	for _, cert := range certs {
		copied = append(copied, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	c.note("The token endpoint's authorities are copied from %s, so sasl.oauth.ca_file doesn't follow a change of that store", path)
	return c.keep("endpoint-ca.pem", strings.TrimSpace(string(copied)))
}
