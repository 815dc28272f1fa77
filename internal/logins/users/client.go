package users

import (
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Client is a user together with the credential that one connection has proven. It is immutable.
type Client struct {
	*User
	password  *password // nil for a certificate
	mechanism string
}

// In returns the client as a later table has it. An error says that its credential is gone, so its connection must end.
func (c *Client) In(later *Table) (*Client, error) {
	u := later.Find(c.ID)
	if u == nil {
		return nil, fmt.Errorf("the entry of user %q has been removed", c.ID)
	}
	now := &Client{User: u, mechanism: c.mechanism}
	if c.password == nil {
		return now, nil
	}
	i := slices.IndexFunc(u.passwords, c.password.same)
	if i < 0 {
		return nil, fmt.Errorf("the password with which user %q has logged in has been removed", c.ID)
	}
	now.password = u.passwords[i]
	return now, nil
}

// KeepsAccount returns an error if a login that Lockstep has made for a user at a side doesn't hold for the user's later entry. A new
// secret of the same account is no reason, because no client has proven the old one. The next login uses the new one.
func (u *User) KeepsAccount(later *User, at epoch.Side) error {
	was, now := u.Accounts[at], later.Accounts[at]
	switch {
	case now.unusable != nil:
		return fmt.Errorf("the account of user %q has lost its password: %w", u.ID, now.unusable)
	case later.Principals[at] != u.Principals[at], now.who != was.who, now.Mechanism() != was.Mechanism():
		return fmt.Errorf("the entry of user %q names another account now", u.ID)
	}
	return nil
}
