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
	BySubject                         // the subject of the client's certificate, which the brokers see only with client_identity
	// ByRareSubject is like BySubject, but the brokers may format the subject differently from the user's entry.
	ByRareSubject
	// NoLogin is for a user without a certificate, at brokers that require no login. These brokers see only Lockstep's connection, and
	// can't identify the user.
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
	// FromCertificates is true if the listener requests certificates from its clients.
	FromCertificates bool
}

// Certificates lists, for each of the two clusters, the TLS certificates that Lockstep presents to the brokers on behalf of clients. It has
// one entry for each listener that verifies logins.
type Certificates [2][]Certificate

// Shown returns the certificates that Lockstep may present to one cluster's brokers for a user. If c is nil, the result has a single
// element. That element stands for the user's own certificate, or for no certificate if the user has none.
func (c *Certificates) Shown(u *User, side epoch.Side) []Certificate {
	if c == nil {
		return []Certificate{{OfClient: u.Subject != ""}}
	}
	return slices.DeleteFunc(slices.Clone(c[side]), func(shown Certificate) bool {
		return u.Subject != "" && !shown.FromCertificates
	})
}
