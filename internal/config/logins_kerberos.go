package config

import "strings"

// Kerberos holds the settings for a SASL/GSSAPI login. They say where Lockstep gets its Kerberos tickets: from a keytab, or from a ticket
// cache.
type Kerberos struct {
	KeytabFile      string `yaml:"keytab_file" doc:"Keytab with the keys of username."`
	TicketCacheFile string `yaml:"ticket_cache_file" doc:"Or a ticket cache of the type FILE, which somebody else renews."`
	Service         string `yaml:"service" doc:"As sasl.kerberos.service.name, or the one principal of all brokers. Default: kafka."`
	ConfigFile      string `yaml:"config_file" doc:"Default: KRB5_CONFIG, or /etc/krb5.conf."`
}

func (s SASL) checkKerberos(key string, bad reportFunc) {
	if s.Username == "" {
		bad(key+".username", "is missing: write the principal, such as lockstep@EXAMPLE.COM")
	}
	if s.PasswordFile+s.PasswordEnv != "" {
		bad(key, "a password is not for GSSAPI: use kerberos.keytab_file")
	}
	if (s.Kerberos.KeytabFile == "") == (s.Kerberos.TicketCacheFile == "") {
		bad(key+".kerberos", "needs one of keytab_file and ticket_cache_file")
	}
	if v := s.Kerberos.Service; strings.Contains(v, "@") && !strings.Contains(v, "/") {
		bad(key+".kerberos.service", "%q has a realm but no host: write kafka, or kafka/HOST@REALM", v)
	}
}

// ShortName returns the user name as the brokers use it. For a Kerberos principal of the form name/host@REALM, that is the part "name".
func (s SASL) ShortName() string {
	if end := strings.IndexAny(s.Username, "/@"); end > 0 && s.Mechanism == "GSSAPI" {
		return s.Username[:end]
	}
	return s.Username
}
