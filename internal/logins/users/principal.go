package users

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
)

// PrincipalOrigin says how Lockstep determined a user's principal at a cluster, for example from the user name or from a certificate's
// subject. All values except [Stated] assume that the brokers derive principals by Kafka's default rules. Only the brokers' configs can
// confirm that assumption.
type PrincipalOrigin int

// These are the possible origins of a principal.
const (
	Unknown    PrincipalOrigin = iota // the principal can't be derived, as with an OAuth token
	Stated                            // the user's entry states the principal
	ByUsername                        // the user name of PLAIN or SCRAM
	ByKerberos                        // the first part of a Kerberos principal
	// BySubject is the subject of the client's certificate. The brokers see that subject only if the listener has the setting
	// client_identity, with which Lockstep presents a certificate in the client's name.
	BySubject
	// ByRareSubject is like BySubject, but the brokers may format the subject differently from the user's entry.
	ByRareSubject
	// NoLogin means that the brokers can't identify the user. They require no SASL login, and the user has no certificate from which they
	// could derive a principal. They see only Lockstep's connection.
	NoLogin
)

// defaultName returns the name that brokers with Kafka's default settings give a user, or "" if the name can't be derived from the user's
// entry.
func defaultName(client config.Client, at config.Account, swapped bool) (string, PrincipalOrigin) {
	switch {
	case swapped && at.SASL.Mechanism == "GSSAPI":
		return at.SASL.ShortName(), ByKerberos
	case swapped && at.SASL.Mechanism != "" && at.SASL.Username == "":
		return "", Unknown
	case swapped && at.SASL.Mechanism != "":
		return at.SASL.Username, ByUsername
	case client.Subject != "":
		name, certain := tlsconf.Principal(client.Subject)
		if !certain {
			return name, ByRareSubject
		}
		return name, BySubject
	case client.Username == "":
		return "", Unknown
	case swapped:
		return "", NoLogin
	}
	return client.Username, ByUsername
}

// setPrincipal sets the user's principal at one cluster. It uses the principal from the user's entry, or else the one that Kafka's default
// rules give. It returns the user name according to these default rules.
func (u *User) setPrincipal(side int, client config.Client, at config.Account, swapped bool) string {
	name, origin := defaultName(client, at, swapped)
	u.Bases[side] = origin
	switch {
	case at.Principal != "":
		u.Principals[side] = at.Principal
		u.Bases[side] = Stated
	case name != "":
		u.Principals[side] = "User:" + name
	}
	return name
}

// Certificate describes the TLS certificate that a Lockstep listener presents to a cluster's brokers on behalf of its clients. The brokers
// may derive a client's principal from that certificate.
type Certificate struct {
	OfClient bool   // the certificate has the same subject as the client's own certificate
	Subject  string // the subject if OfClient is false; "" if the brokers get no certificate
	// FromCertificates is true if clients can identify themselves to this listener with a TLS certificate.
	FromCertificates bool
}

// Certificates lists, for each of the two clusters, the TLS certificates that Lockstep presents to the brokers on behalf of clients. It has
// one entry for each listener that verifies logins.
type Certificates [2][]Certificate

// Shown returns the certificates that Lockstep may present to one cluster's brokers on behalf of u, depending on the listener that u's
// clients use.
//
// A nil receiver has no information about listeners. The result is then a single Certificate, which has u's own subject if u logs in by
// certificate, and otherwise means "no certificate".
func (c *Certificates) Shown(u *User, side epoch.Side) []Certificate {
	if c == nil {
		return []Certificate{{OfClient: u.Subject != ""}}
	}
	return slices.DeleteFunc(slices.Clone(c[side]), func(shown Certificate) bool {
		return u.Subject != "" && !shown.FromCertificates
	})
}
