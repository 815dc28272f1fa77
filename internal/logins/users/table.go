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

// ID is what a user's clients log in as. One of the two is set, or neither for an entry that only names principals.
type ID struct {
	Username string
	Subject  string // see tlsconf.Subject
}

func (id ID) String() string { return cmp.Or(id.Username, id.Subject) }

// User is one entry of the files. It is immutable.
type User struct {
	ID
	Place string // its file and line, for messages
	// Principals has its name in each side's ACLs, or "" where that is not known.
	Principals [2]string
	Bases      [2]Basis // of those names
	// Accounts has its login at each side that swaps, and is nil at the others.
	Accounts [2]*Account

	entry     fileEntry
	passwords []*password // of its clients
	former    []*password // Clients that still have one of these are refused, but are no guessers.
}

// Table is the content of the files at one time. It is immutable. A nil Table belongs to an installation that swaps no logins.
type Table struct {
	all         []*User
	byID        map[ID]*User
	byPrincipal [2]map[string]*User
	changes     bool // some user has two passwords
	broken      error
	replaced    chan struct{}
}

// Replaced is closed when [Files.Table] returns a later table.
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

// Find returns the user whose clients log in with exactly this name or subject, or nil. It proves nothing.
func (t *Table) Find(id ID) *User {
	if t == nil {
		return nil
	}
	return t.byID[id]
}

// OfCertificate returns the client of a certificate that TLS has verified, or nil. c may be nil.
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

// Rename returns what a principal of the other side is called at the side to. ok is false if no entry tells. Nothing of such a
// principal may be copied, because its name may be somebody else's there.
func (t *Table) Rename(principal string, to epoch.Side) (renamed string, ok bool) {
	if t == nil || principal == Everybody {
		return principal, true
	}
	if u := t.byPrincipal[to.Other()][principal]; u != nil {
		renamed = u.Principals[to]
	}
	return renamed, renamed != ""
}

// AsClient returns, for each password of the user's clients, the logins that they may make with PLAIN or SCRAM: one for each spelling.
// A check tries these at a cluster where logins pass.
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
