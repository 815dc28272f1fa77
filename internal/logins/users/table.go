package users

import (
	"cmp"
	"crypto/x509"
	"errors"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
)

// Everybody is the principal of an ACL that applies to all users.
const Everybody = "User:*"

// ID identifies a user by the SASL user name or the certificate subject with which the user's clients log in at Lockstep. At most one of
// the two fields is set. Both are empty for an entry of the users file that only maps principals between the clusters.
type ID struct {
	Username string
	Subject  string // in the format of tlsconf.Subject
}

func (id ID) String() string { return cmp.Or(id.Username, id.Subject) }

// User is one entry of the users file, which lists the users whose logins Lockstep swaps. It holds the credentials that the user's clients
// present, and the user's account and principal at each cluster. It is immutable.
type User struct {
	ID
	Place string // the entry's file and line, for messages
	// Principals has the user's name in each cluster's ACLs, or "" if that name is unknown.
	Principals [2]string
	Bases      [2]PrincipalOrigin // how each principal was determined
	// Accounts has the user's account at each cluster where logins are swapped, and nil for a cluster where they are not.
	Accounts [2]*Account

	entry     fileEntry
	passwords []*password // the passwords that the user's clients may use
	// former has the passwords that were removed. A login with one of them is refused, but doesn't count towards the rate limit on password
	// guesses.
	former []*password
}

// Table is an immutable snapshot of all users in the users files, for lookups by login name, certificate subject or principal. The Table is
// nil in an installation that swaps no logins.
type Table struct {
	all               []*User
	byID              map[ID]*User
	byPrincipal       [2]map[string]*User
	hasPasswordChange bool // some user has two passwords
	broken            error
	replaced          chan struct{}
}

// Replaced returns a channel that is closed when [Files.Table] begins to return a newer table.
func (t *Table) Replaced() <-chan struct{} {
	if t == nil {
		return nil
	}
	return t.replaced
}

// All returns the entries in the order of the files. The caller must not change the slice.
func (t *Table) All() []*User {
	if t == nil {
		return nil
	}
	return t.all
}

// Find returns the user whose clients log in with exactly this name or subject, or nil. It doesn't verify any credentials.
func (t *Table) Find(id ID) *User {
	if t == nil {
		return nil
	}
	return t.byID[id]
}

// OfCertificate returns the client for a certificate that TLS has verified, or nil if no user has the certificate's subject. c may be nil.
func (t *Table) OfCertificate(c *x509.Certificate) *Client {
	if c == nil {
		return nil
	}
	u := t.Find(ID{Subject: tlsconf.Subject(c)})
	if u == nil {
		return nil
	}
	return &Client{User: u}
}

// Rename translates a user's principal into the same user's principal at the target cluster (`to`), according to the users file. ok is
// false if the file has no translation for the principal. The principal's ACLs and quotas must then not be copied, because the same name
// may belong to a different user at the target cluster.
func (t *Table) Rename(principal string, to epoch.Side) (renamed string, ok bool) {
	if t == nil || principal == Everybody {
		return principal, true
	}
	if u := t.byPrincipal[to.Other()][principal]; u != nil {
		renamed = u.Principals[to]
	}
	return renamed, renamed != ""
}

// AsClient returns accounts that log in as the user's clients would, with PLAIN or SCRAM. The result has one list for each of the user's
// passwords. A list has one account for each spelling of the password, such as with and without surrounding white space. Package usercheck
// tests these accounts at a cluster where logins are not swapped.
func (u *User) AsClient(mechanism string) (logins [][]*Account, _ error) {
	if len(u.passwords) == 0 {
		return nil, errors.New("client.password_file has no password")
	}
	for _, line := range byLine(u.passwords) {
		var spelled []*Account
		for _, p := range line {
			a, err := newAccount(config.SASL{Mechanism: mechanism, Username: u.Username}, p.text)
			if err != nil {
				return nil, err
			}
			spelled = append(spelled, a)
		}
		logins = append(logins, spelled)
	}
	return logins, nil
}

// Alike reports whether a reload has left a user's entry and all its passwords as they were.
func (u *User) Alike(o *User) bool {
	return o != nil && u.ID == o.ID && u.Principals == o.Principals && u.Accounts == o.Accounts && slices.Equal(u.passwords, o.passwords)
}
