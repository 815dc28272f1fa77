package users

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// Brokers store one password for each user, but a user's clients can't all change their password at the same moment. So while a user has
// two passwords, Lockstep verifies the user's clients itself, even at a cluster where logins are not swapped. Lockstep then logs in at that
// cluster with the client's own name and mechanism, and with whichever password the brokers accept.

// ChangesPassword reports whether the user has two passwords.
func (u *User) ChangesPassword() bool { return len(byLine(u.passwords)) > 1 }

// ChangesPasswords reports whether any user has two passwords.
func (t *Table) ChangesPasswords() bool { return t != nil && t.hasPasswordChange }

// ChangesPassword reports whether a login is for a user whose password is being changed, so that both the old and the new password are
// valid. It reads the user name from the login's first message. It doesn't verify the client, doesn't change the exchange, and doesn't
// block.
func (p *SASLExchange) ChangesPassword(message string) bool {
	peek := *p
	if p.mechanism == "PLAIN" {
		_, rest, _ := strings.Cut(message, "\x00")
		peek.name, _, _ = strings.Cut(rest, "\x00")
		return peek.namedUser().ChangesPassword()
	}
	_, err := peek.scramFirst(message)
	return err == nil && peek.namedUser().ChangesPassword()
}

// OwnAccount returns an account with the client's own name and mechanism, and with the user's password that the brokers are most likely to
// accept now. It prefers the password that the brokers accepted last, then an untried password, and then the password that was refused
// longest ago. The client must have authenticated with a password.
func (c *Client) OwnAccount() *Account {
	accounts := []*Account{c.password.account(c.mechanism, c.Username)}
	for _, p := range c.passwords {
		accounts = append(accounts, p.account(c.mechanism, c.Username))
	}
	return slices.MinFunc(accounts, func(a, b *Account) int {
		return cmp.Or(a.failedAt().Compare(b.failedAt()), b.Last().At.Compare(a.Last().At))
	})
}

// account returns the account that logs in with this password and the given mechanism. All connections share the account, so a refusal on
// one connection affects the logins of all connections.
func (p *password) account(mechanism, name string) *Account {
	a, has := p.accounts.Load(mechanism)
	if !has {
		made, _ := newAccount(config.SASL{Mechanism: mechanism, Username: name}, p.text) // After an error, the account is unusable.
		a, _ = p.accounts.LoadOrStore(mechanism, made)
	}
	return a.(*Account)
}

// failedAt returns when the account's last login failed, or the zero time if it did not fail. A connection that ended during the login
// counts as a failure, because a broker may refuse a login in that way.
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
