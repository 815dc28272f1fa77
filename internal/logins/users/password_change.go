package users

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// Brokers know one password for each user, and its clients can't all change over at the same moment. So while a user has two
// passwords, Lockstep also verifies its clients at a cluster without swap. It logs in there under the client's own name, with the
// client's mechanism, and with whichever password the brokers take.

// ChangesPassword reports whether the user has two passwords.
func (u *User) ChangesPassword() bool { return len(byLine(u.passwords)) > 1 }

// ChangesPasswords reports whether any user has two passwords.
func (t *Table) ChangesPasswords() bool { return t != nil && t.changes }

// ChangesPassword reports whether the first message of a login names a user that has two passwords. It proves nothing, leaves the
// proof as it is, and doesn't block.
func (p *Proof) ChangesPassword(message string) bool {
	peek := *p
	if p.mechanism == "PLAIN" {
		_, rest, _ := strings.Cut(message, "\x00")
		peek.name, _, _ = strings.Cut(rest, "\x00")
		return peek.claimed().ChangesPassword()
	}
	_, err := peek.scramFirst(message)
	return err == nil && peek.claimed().ChangesPassword()
}

// OwnAccount returns the client's own login, with the user's password that the brokers are most likely to take now: the one that
// they have accepted last, or else an untried one, or else the one whose refusal is older. The client must have proven a password.
func (c *Client) OwnAccount() *Account {
	accounts := []*Account{c.password.account(c.mechanism, c.Username)}
	for _, p := range c.passwords {
		accounts = append(accounts, p.account(c.mechanism, c.Username))
	}
	return slices.MinFunc(accounts, func(a, b *Account) int {
		return cmp.Or(a.failedAt().Compare(b.failedAt()), b.Last().At.Compare(a.Last().At))
	})
}

// account is shared by all connections, so that one refusal tells them all.
func (p *password) account(mechanism, name string) *Account {
	a, has := p.accounts.Load(mechanism)
	if !has {
		made, _ := newAccount(config.SASL{Mechanism: mechanism, Username: name}, p.text) // An error makes it unusable.
		a, _ = p.accounts.LoadOrStore(mechanism, made)
	}
	return a.(*Account)
}

// failedAt returns when the account's last login has failed, or zero if it has not. A broker may refuse by closing the connection.
func (a *Account) failedAt() time.Time {
	last := a.Last()
	brokeOff := a.brokeOff.Load()
	switch {
	case brokeOff != nil && brokeOff.After(last.At):
		return *brokeOff
	case last.Err != nil:
		return last.At
	}
	return time.Time{}
}
