package config

import "strings"

// Kerberos says where the tickets of GSSAPI come from.
type Kerberos struct {
	KeytabFile      string `yaml:"keytab_file" doc:"Keytab with the keys of username. It is read again for each new ticket. One of keytab_file and ticket_cache_file."`
	TicketCacheFile string `yaml:"ticket_cache_file" doc:"Ticket cache of the type FILE, which somebody else renews with kinit."`
	Service         string `yaml:"service" doc:"The first part of the brokers' principals, as in sasl.kerberos.service.name. If all brokers share one principal, write it whole, as kafka/kafka.example. Default: kafka."`
	ConfigFile      string `yaml:"config_file" doc:"The krb5.conf. Files that it includes are read too. Default: the file that KRB5_CONFIG names, or /etc/krb5.conf."`
}

func (s SASL) checkKerberos(key string, bad report) {
	if s.Username == "" {
		bad(key+".username", "is missing: write Lockstep's principal, as lockstep@EXAMPLE.COM")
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
