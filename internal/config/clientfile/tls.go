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

// translateTLS translates the client's TLS settings. The result refers to the user's keystore and truststore by their paths, so that
// Lockstep picks up renewed certificates.
func (c *Cluster) translateTLS(r *settingsReader) {
	t := &c.Login.TLS
	t.Enabled = true
	// Lockstep doesn't need the values of these keys, because it detects a store's type from its content. Looking the keys up keeps them
	// out of the warning about untranslated settings, unless the type is unsupported.
	r.find("ssl.truststore.type", "ssl.keystore.type")

	if p := r.find("ssl.ca.location"); p != nil && p.value == "probe" {
		p.value = "" // In librdkafka, "probe" means the system's certificate authorities.
	}
	t.CAFile = cmp.Or(r.path("ssl.truststore.location", "ssl.ca.location"),
		c.inlinePEM(r, "ca.pem", "ssl.truststore.certificates", "ssl.ca.pem"))
	if info, err := os.Stat(t.CAFile); err == nil && info.IsDir() {
		c.warn("%s is a folder, so the system's authorities are trusted instead. If they don't know the brokers, set tls.ca_file", t.CAFile)
		t.CAFile = ""
	}
	keystore := r.path("ssl.keystore.location")
	t.CertFile = cmp.Or(keystore, r.path("ssl.certificate.location"),
		c.inlinePEM(r, "certificate.pem", "ssl.keystore.certificate.chain", "ssl.certificate.pem"))
	t.KeyFile = cmp.Or(keystore, r.path("ssl.key.location"), c.inlinePEM(r, "key.pem", "ssl.keystore.key", "ssl.key.pem"), t.CertFile)

	passwords := []string{r.get("ssl.truststore.password"), r.get("ssl.keystore.password"), r.get("ssl.key.password")}
	passwords = slices.Compact(slices.DeleteFunc(passwords, func(p string) bool { return p == "" }))
	t.PasswordFile = c.addSecret("store-passwords", strings.Join(passwords, "\n"))

	const algorithm = "ssl.endpoint.identification.algorithm"
	if name := r.get(algorithm); r.find(algorithm) != nil && (name == "" || strings.EqualFold(name, "none")) {
		t.SkipHostNameCheck = true
		c.warn("As in the file, the names in the brokers' certificates are not checked, only their chains (tls.skip_host_name_check)")
	}
	t.InsecureSkipVerify = strings.EqualFold(r.get("enable.ssl.certificate.verification"), "false")
	if t.InsecureSkipVerify {
		c.warn("As in the file, the brokers' certificates are not verified. Replace tls.insecure_skip_verify with tls.ca_file before you rely on it")
	}
	r.find("ssl.protocol")
	if r.get("ssl.enabled.protocols") == "TLSv1.3" {
		t.MinVersion = config.TLS13
	}
}

// inlinePEM adds PEM text that is written directly in a property to Secrets, and returns the secret's name. It restores the line ends,
// which the text has lost in the property.
func (c *Cluster) inlinePEM(r *settingsReader, name string, keys ...string) string {
	text := r.get(keys...)
	var whole []byte
	for _, block := range store.Blocks(strings.ReplaceAll(text, `\n`, " ")) {
		whole = append(whole, pem.EncodeToMemory(block)...)
	}
	if text != "" && whole == nil {
		r.fail(r.find(keys...).errorf("it is not PEM from -----BEGIN to -----END: end each of its lines but the last with a backslash"))
	}
	return c.addSecret(name, strings.TrimSpace(string(whole)))
}

// endpointAuthorities returns the file with the certificate authorities for an OAuth token endpoint, which has its own truststore in the
// JAAS entry. Lockstep's key sasl.oauth has no setting for a store's password. So if the truststore needs a password, its certificates are
// copied into a PEM file.
func (c *Cluster) endpointAuthorities(from *credentialReader) string {
	from.take("ssl.truststore.type", "oauth.ssl.truststore.type", "ssl.protocol")
	path := cmp.Or(from.path("https.ca.location"), from.file("ssl.truststore.location", "oauth.ssl.truststore.location"))
	password := from.text("ssl.truststore.password", "oauth.ssl.truststore.password")
	file, err := config.ReadFile(path)
	if err != nil {
		return path // The login will later report why the file can't be read.
	}
	if _, err := store.Authorities(file, []string{""}); err == nil || password == "" {
		return path
	}
	certs, err := store.Authorities(file, []string{password})
	if errors.Is(err, store.ErrPassword) {
		err = errors.New("its ssl.truststore.password doesn't open it")
	}
	if err != nil {
		from.fail(from.entry.errorf("%s: %v", path, err))
		return ""
	}
	var copied []byte
	for _, cert := range certs {
		copied = append(copied, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	c.warn("The token endpoint's authorities are copied from %s, so sasl.oauth.ca_file doesn't follow a change of that store", path)
	return c.addSecret("endpoint-ca.pem", strings.TrimSpace(string(copied)))
}
