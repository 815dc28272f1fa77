package tlsconf

import (
	"crypto/x509"
	"slices"
	"sync"
)

// Own collects the names under which Lockstep itself logs in, at any cluster. It forgets none, because a name keeps its
// rights at the brokers when Lockstep stops using it. The zero value is ready, and it is a [Reloader].
type Own struct {
	mu    sync.Mutex
	names map[string][]Name  // by where they come from
	files map[string]*Client // by the name of the certificate's file
}

// AddUser adds the name of a SASL login. A broker's rules usually map a certificate to its common name, and the two are
// then the same principal.
func (o *Own) AddUser(user string) {
	if user == "" {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.add("user "+user, namesOf(user))
}

// HasUser reports whether brokers may take a user name or a subject for one of Lockstep's own.
func (o *Own) HasUser(user string) bool { return slices.ContainsFunc(namesOf(user), o.has) }

func namesOf(user string) []Name {
	names := []Name{{{commonName, []string{fold(user)}}}}
	if n, err := ParseName(user); err == nil {
		names = append(names, n)
	}
	return names
}

// AddCertificate adds the subject of a certificate, and those that its file holds after later reloads.
func (o *Own) AddCertificate(file string, c *Client) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.files == nil {
		o.files = map[string]*Client{}
	}
	o.files[file] = c
	o.addSubjects(c)
}

func (o *Own) addSubjects(c *Client) {
	for _, cert := range c.current.Load().Certificates {
		o.addSubject(cert.Leaf)
	}
}

// addSubject adds each common name by itself, because that may be all that a broker looks at.
func (o *Own) addSubject(cert *x509.Certificate) {
	subject, err := subjectOf(cert)
	if err != nil {
		return // no certificate with such a subject is ever issued
	}
	names := []Name{subject}
	for _, a := range subject {
		if a.oid == commonName {
			names = append(names, Name{a})
		}
	}
	o.add("subject "+string(cert.RawSubject), names)
}

func (o *Own) add(key string, names []Name) {
	if o.names == nil {
		o.names = map[string][]Name{}
	}
	o.names[key] = names
}

func (o *Own) has(subject Name) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, names := range o.names {
		if slices.ContainsFunc(names, func(n Name) bool { return n.within(subject) }) {
			return true
		}
	}
	return false
}

// What implements Reloader.
func (*Own) What() string { return "Lockstep's own names" }

// Broken implements Reloader.
func (*Own) Broken() error { return nil }

// Reload implements Reloader. It reports nothing, because the connections that use the files do.
func (o *Own) Reload() (changed bool, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, c := range o.files {
		if renewed, _ := c.Reload(); renewed {
			o.addSubjects(c)
		}
	}
	return false, nil
}
