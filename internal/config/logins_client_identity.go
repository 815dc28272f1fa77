package config

import (
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
)

// ClientIdentity is the configuration of a certificate authority for one listener. With this authority, Lockstep issues a certificate with
// each client's subject, and presents it to the brokers on the client's behalf.
type ClientIdentity struct {
	CACertFile string   `yaml:"ca_cert_file" doc:"Its certificate and chain. The brokers must trust it."`
	CAKeyFile  string   `yaml:"ca_key_file" doc:"Its key, whose password is in tls.password_file."`
	Exclude    []string `yaml:"exclude" doc:"Subjects to refuse, besides Lockstep's own. CN=admin refuses each that has this attribute, in any case."`
}

func (id ClientIdentity) isSet() bool { return id.CACertFile+id.CAKeyFile != "" || len(id.Exclude) > 0 }

func (c *Config) checkClientIdentity(l *Listener, key string, bad reportFunc) {
	id := l.ClientIdentity
	m := c.FrontOf(l)
	if !id.isSet() {
		return
	}
	if id.CACertFile == "" || id.CAKeyFile == "" {
		bad(key, "needs ca_cert_file and ca_key_file")
	}
	if l.TLS.ClientAuth != ClientAuthRequired && l.TLS.ClientAuth != ClientAuthOptional {
		bad(key, "is for clients with verified certificates: set the listener's tls.client_auth and tls.client_ca_file")
	}
	if !c.Destination.TLS.Enabled && (m == nil || !m.Source.TLS.Enabled) {
		bad(key, "is for brokers with TLS: set destination.tls, or remove it")
	}
	for i, text := range id.Exclude {
		if _, err := tlsconf.ParseName(text); err != nil {
			bad(fmt.Sprintf("%s.exclude[%d]", key, i), "%v", err)
		}
	}
}

// Issuer loads the certificate authority in the listener's client_identity, or returns nil if the listener has none. The argument own holds
// the names with which Lockstep itself logs in. The Issuer never issues a certificate for one of those names.
func (l *Listener) Issuer(own *tlsconf.OwnNames) (*tlsconf.Issuer, error) {
	id := l.ClientIdentity
	if !id.isSet() {
		return nil, nil
	}
	o := tlsconf.IssuerOptions{CertFile: id.CACertFile, KeyFile: id.CAKeyFile, PasswordFile: l.TLS.PasswordFile, Own: own}
	for _, text := range id.Exclude {
		n, err := tlsconf.ParseName(text)
		if err != nil {
			return nil, err
		}
		o.Exclude = append(o.Exclude, n)
	}
	return tlsconf.NewIssuer("client_identity of "+l.Address, o)
}

// AddOwnNames collects Lockstep's own user names and certificate subjects, for every configured cluster. It stores them in the argument
// own.
func (c *Config) AddOwnNames(own *tlsconf.OwnNames) error {
	for i := range c.Mirrors {
		if err := AddOwnLogin(own, c.Mirrors[i].Source.TLS, c.Mirrors[i].Source.SASL); err != nil {
			return err
		}
	}
	return AddOwnLogin(own, c.Destination.TLS, c.Destination.SASL)
}

// AddOwnLogin collects the user names and the certificate subject that Lockstep itself uses with one cluster. It stores them in the
// argument own.
func AddOwnLogin(own *tlsconf.OwnNames, t TLS, s SASL) error {
	own.AddUser(s.Username)
	own.AddUser(s.ShortName())
	own.AddUser(s.OAuth.ClientID)
	if !t.Enabled || t.CertFile == "" {
		return nil
	}
	files, err := t.Client("Lockstep's own login")
	if err == nil {
		own.AddCertificate(t.CertFile, files)
	}
	return err
}
