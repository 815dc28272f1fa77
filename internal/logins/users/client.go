package users

import (
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Client is the verified identity of one client connection: the user, and the password or certificate with which the connection
// authenticated. After a reload of the users file, it is used to check whether the connection may stay open. It is immutable.
type Client struct {
	*User
	password  *password // nil if the client authenticated with a certificate
	mechanism string
}

// In returns the same client with its user's entry from a newer table, after a reload of the users file. It returns an error if the entry
// or the client's password has been removed. The client's connection must then be closed.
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

// KeepsAccount checks whether a connection of user u may stay open after a reload of the users file. Lockstep has logged in at a cluster on
// u's behalf, with the account that u's entry gives for that cluster. KeepsAccount returns an error if the reloaded entry (`later`) has a
// different or an unusable account.
//
// A new secret for the same account is not an error. Only Lockstep uses that secret, and clients authenticate with their own. Lockstep's
// next login uses the new secret.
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
