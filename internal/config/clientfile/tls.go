package clientfile

import (
	"cmp"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// tls leaves the stores where they are, so that Lockstep follows their renewal.
func (c *Cluster) tls(r *reader) {
	t := &c.Login.TLS
	t.Enabled = true
	r.find("ssl.truststore.type", "ssl.keystore.type") // a store's content tells its type

	if p := r.find("ssl.ca.location"); p != nil && p.value == "probe" {
		p.value = "" // the system's authorities
	}
	t.CAFile = cmp.Or(r.path("ssl.truststore.location", "ssl.ca.location"), c.inlinePEM(r, "ca.pem", "ssl.truststore.certificates", "ssl.ca.pem"))
	if info, err := os.Stat(t.CAFile); err == nil && info.IsDir() {
		c.note("%s is a folder, so the system's authorities are trusted instead. If they don't know the brokers, set tls.ca_file", t.CAFile)
		t.CAFile = ""
	}
	store := r.path("ssl.keystore.location")
	t.CertFile = cmp.Or(store, r.path("ssl.certificate.location"), c.inlinePEM(r, "certificate.pem", "ssl.keystore.certificate.chain", "ssl.certificate.pem"))
	t.KeyFile = cmp.Or(store, r.path("ssl.key.location"), c.inlinePEM(r, "key.pem", "ssl.keystore.key", "ssl.key.pem"), t.CertFile)

	passwords := []string{r.get("ssl.truststore.password"), r.get("ssl.keystore.password"), r.get("ssl.key.password")}
	passwords = slices.Compact(slices.DeleteFunc(passwords, func(p string) bool { return p == "" }))
	t.PasswordFile = c.keep("store-passwords", strings.Join(passwords, "\n"))

	if p := r.find("ssl.endpoint.identification.algorithm"); p != nil {
		c.AnyHost = p.value == "" || strings.EqualFold(p.value, "none")
	}
	if t.InsecureSkipVerify = strings.EqualFold(r.get("enable.ssl.certificate.verification"), "false"); t.InsecureSkipVerify {
		c.note("As in the file, the brokers' certificates are not verified. Replace tls.insecure_skip_verify with tls.ca_file before you rely on it")
	}
	if r.find("ssl.protocol"); r.get("ssl.enabled.protocols") == "TLSv1.3" {
		t.MinVersion = config.TLS13
	}
}

var pemRE = regexp.MustCompile(`(-----BEGIN [A-Z0-9 ]+-----)([^-]*)(-----END [A-Z0-9 ]+-----)`)

// inlinePEM keeps PEM that stands in a property, where it has lost its line ends.
func (c *Cluster) inlinePEM(r *reader, name string, keys ...string) string {
	text := r.get(keys...)
	var lines []string
	for _, m := range pemRE.FindAllStringSubmatch(text, -1) {
		lines = append(lines, m[1], strings.Join(strings.Fields(strings.ReplaceAll(m[2], `\n`, " ")), ""), m[3])
	}
	if text != "" && lines == nil {
		r.fail(r.find(keys...).bad("it is not PEM from -----BEGIN to -----END: end each of its lines but the last with a backslash"))
	}
	return c.keep(name, strings.Join(lines, "\n"))
}
