package config

import (
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
)

// ClientIdentity is the authority with which a listener vouches for its clients at the brokers.
type ClientIdentity struct {
	CACertFile string   `yaml:"ca_cert_file" doc:"Its certificate and chain. The brokers must trust it."`
	CAKeyFile  string   `yaml:"ca_key_file" doc:"Its key, whose password is in tls.password_file."`
	Exclude    []string `yaml:"exclude" doc:"Subjects to refuse, besides Lockstep's own. CN=admin refuses each that has this attribute, in any case."`
}

func (id ClientIdentity) set() bool { return id.CACertFile+id.CAKeyFile != "" || len(id.Exclude) > 0 }

func (c *Config) checkClientIdentity(l *Listener, key string, bad report) {
	id := l.ClientIdentity
	m := c.FrontOf(l)
	if !id.set() {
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

// Issuer loads the listener's client_identity, or returns nil if it has none. It never issues a name that is in own.
func (l *Listener) Issuer(own *tlsconf.Own) (*tlsconf.Issuer, error) {
	id := l.ClientIdentity
	if !id.set() {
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

// AddOwnNames adds the names of all of Lockstep's own logins to own.
func (c *Config) AddOwnNames(own *tlsconf.Own) error {
	for i := range c.Mirrors {
		if err := AddOwnLogin(own, c.Mirrors[i].Source.TLS, c.Mirrors[i].Source.SASL); err != nil {
			return err
		}
	}
	return AddOwnLogin(own, c.Destination.TLS, c.Destination.SASL)
}

// AddOwnLogin adds the names of Lockstep's own login at one cluster to own.
func AddOwnLogin(own *tlsconf.Own, t TLS, s SASL) error {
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
