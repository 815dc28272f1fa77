package config

import "strings"

// Kerberos says where the tickets of GSSAPI come from.
type Kerberos struct {
	KeytabFile      string `yaml:"keytab_file" doc:"Keytab with the keys of username."`
	TicketCacheFile string `yaml:"ticket_cache_file" doc:"Or a ticket cache of the type FILE, which somebody else renews."`
	Service         string `yaml:"service" doc:"As sasl.kerberos.service.name, or the one principal of all brokers. Default: kafka."`
	ConfigFile      string `yaml:"config_file" doc:"Default: KRB5_CONFIG, or /etc/krb5.conf."`
}

func (s SASL) checkKerberos(key string, bad report) {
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

// ShortName returns the name by which brokers know the user. That of the Kerberos principal name/host@REALM is its first part.
func (s SASL) ShortName() string {
	if end := strings.IndexAny(s.Username, "/@"); end > 0 && s.Mechanism == "GSSAPI" {
		return s.Username[:end]
	}
	return s.Username
}
