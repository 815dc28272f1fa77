package users

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
)

// Basis says where a user's principal at a cluster comes from. All but [Stated] assume that the brokers name users as Kafka does by
// default, which only their configs can show.
type Basis int

// These are the bases.
const (
	Unknown    Basis = iota // nothing tells, as for a token
	Stated                  // the entry names the principal
	ByUsername              // of PLAIN or SCRAM
	ByKerberos              // the first part of a Kerberos principal
	BySubject               // of the client's certificate, which the brokers see only with client_identity
	// ByRareSubject is BySubject for a subject that the brokers may spell in another way than the entry does.
	ByRareSubject
	// NoLogin is for a user without a certificate at brokers that ask for no login. They see Lockstep's connection alone.
	NoLogin
)

// defaultName returns the name that brokers with Kafka's defaults give a user, or "" if the entry doesn't tell it.
func defaultName(client config.Client, at config.Account, swapped bool) (string, Basis) {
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

// setPrincipal gives a user the principal that its entry states for a side, or else the default one. It returns the default name.
func (u *User) setPrincipal(side int, client config.Client, at config.Account, swapped bool) string {
	name, basis := defaultName(client, at, swapped)
	u.Bases[side] = basis
	switch {
	case at.Principal != "":
		u.Principals[side] = at.Principal
		u.Bases[side] = Stated
	case name != "":
		u.Principals[side] = "User:" + name
	}
	return name
}

// Certificate is the one that a listener shows to a cluster's brokers on its clients' behalf.
type Certificate struct {
	OfClient bool   // it has the subject of the client's own certificate
	Subject  string // or else this one; it is "" if the brokers see no certificate
	// FromCertificates says that the listener asks its clients for certificates.
	FromCertificates bool
}

// Certificates has one for each listener that verifies logins, by side.
type Certificates [2][]Certificate

// Shown returns those that a side's brokers may see for a user. With nil, that is the user's own if it has one, or else none.
func (c *Certificates) Shown(u *User, side epoch.Side) []Certificate {
	if c == nil {
		return []Certificate{{OfClient: u.Subject != ""}}
	}
	return slices.DeleteFunc(slices.Clone(c[side]), func(shown Certificate) bool {
		return u.Subject != "" && !shown.FromCertificates
	})
}
