package tlsconf

import (
	"crypto/x509"
	"slices"
	"sync"
)

// OwnNames is the set of user names and certificate subjects with which Lockstep itself logs in at any cluster. It is used to keep clients
// from getting Lockstep's rights under one of these names. Names are never removed, because a name keeps its rights at the brokers after
// Lockstep stops using it.
//
// The zero value is ready for use. OwnNames implements [Reloader].
type OwnNames struct {
	mu sync.Mutex
	// names has one entry for each of Lockstep's own user names and certificate subjects. The value lists the subject attributes, such as
	// CN=lockstep, for which a client is refused.
	names map[string][]Name
	files map[string]*Client // keyed by the path of the certificate's file
}

// AddUser adds a SASL user name of Lockstep to the names that clients must not use. The name is stored as a certificate's common name,
// because brokers usually use the common name as the principal. A client whose certificate has that common name would get Lockstep's
// rights, and so must be refused.
func (o *OwnNames) AddUser(user string) {
	if user == "" {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.add("user "+user, namesOf(user))
}

// HasUser reports whether brokers might take the given user for Lockstep itself, and so grant Lockstep's rights. The argument is either a
// SASL user name, or a certificate's subject as text.
func (o *OwnNames) HasUser(user string) bool { return slices.ContainsFunc(namesOf(user), o.has) }

func namesOf(user string) []Name {
	names := []Name{{{commonName, []string{fold(user)}}}}
	if n, err := ParseName(user); err == nil {
		names = append(names, n)
	}
	return names
}

// AddCertificate adds the subject of Lockstep's own certificate to the names that clients must not use. c holds the certificate, and file
// is the path from which it was loaded. If the file changes later, Reload adds the new subject too.
func (o *OwnNames) AddCertificate(file string, c *Client) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.files == nil {
		o.files = map[string]*Client{}
	}
	o.files[file] = c
	o.addSubjects(c)
}

func (o *OwnNames) addSubjects(c *Client) {
	for _, cert := range c.current.Load().Certificates {
		o.addSubject(cert.Leaf)
	}
}

// addSubject adds a certificate's subject. It also adds each common name of the subject separately, because a broker may derive the
// principal from the common name alone.
func (o *OwnNames) addSubject(cert *x509.Certificate) {
	subject, err := subjectOf(cert)
	if err != nil {
		// The subject is unreadable or empty. Lockstep refuses every client with such a subject anyway ([Issuer.Admit]), so the subject
		// needn't be stored.
		return
	}
	names := []Name{subject}
	for _, a := range subject {
		if a.oid == commonName {
			names = append(names, Name{a})
		}
	}
	o.add("subject "+string(cert.RawSubject), names)
}

func (o *OwnNames) add(key string, names []Name) {
	if o.names == nil {
		o.names = map[string][]Name{}
	}
	o.names[key] = names
}

func (o *OwnNames) has(subject Name) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, names := range o.names {
		if slices.ContainsFunc(names, func(n Name) bool { return n.isSubsetOf(subject) }) {
			return true
		}
	}
	return false
}

// Description implements Reloader.
func (*OwnNames) Description() string { return "Lockstep's own names" }

// LoadError implements Reloader.
func (*OwnNames) LoadError() error { return nil }

// Reload implements Reloader. If one of Lockstep's certificates has been renewed, Reload adds the new subject to the names that clients
// must not use. It always returns false and nil. Changes and errors are reported by the TLS settings of Lockstep's own connections, which
// load the same files.
func (o *OwnNames) Reload() (changed bool, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, c := range o.files {
		if renewed, _ := c.Reload(); renewed {
			o.addSubjects(c)
		}
	}
	return false, nil
}
