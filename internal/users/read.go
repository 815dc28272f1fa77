package users

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/kafka/login"
)

// identity is the part of a login that says who logs in.
type identity struct{ kind, where, name string }

func identityOf(s config.SASL) identity {
	absolute := func(path string) string {
		if abs, err := filepath.Abs(path); err == nil && path != "" {
			return abs
		}
		return path
	}
	switch s.Mechanism {
	case "":
		return identity{}
	case "OAUTHBEARER":
		return identity{s.Mechanism, absolute(s.OAuth.TokenFile), s.OAuth.ClientID}
	case "AWS_MSK_IAM":
		profile := s.AWS.Profile
		if s.AWS.CredentialsFile == "" {
			profile = cmp.Or(profile, os.Getenv("AWS_PROFILE"))
		}
		return identity{s.Mechanism, absolute(s.AWS.CredentialsFile), cmp.Or(profile, "default")}
	}
	return identity{name: s.Username} // brokers give it the same rights with any mechanism
}

// reader makes one table.
type reader struct {
	*Table
	config *config.Config
	was    *Table
	own    *[2]tlsconf.Own
	logins [2]map[identity]*User
	read   stamps // each taken before its file was read
}

func (r *reader) readAll(paths []string) error {
	r.Table = &Table{byID: map[ID]*User{}, byPrincipal: [2]map[string]*User{{}, {}}}
	r.logins = [2]map[identity]*User{{}, {}}
	for _, path := range paths {
		entries, err := r.config.ReadUsers(path)
		if err != nil {
			return fmt.Errorf("users file %s: %w", path, err)
		}
		for _, e := range entries {
			u := &User{Place: fmt.Sprintf("%s, line %d", path, e.Line())}
			if err := r.add(u, e); err != nil {
				return fmt.Errorf("users file %s: line %d: %w", path, e.Line(), err)
			}
		}
	}
	return nil
}

func (r *reader) add(u *User, e config.User) (err error) {
	if u.Username = e.Client.Username; e.Client.Subject != "" {
		if u.Subject, err = tlsconf.ParseSubject(e.Client.Subject); err != nil {
			return err
		}
	}
	if other := r.byID[u.ID]; other != nil {
		return fmt.Errorf("client: %q has an entry already (%s)", u.ID, other.Place)
	} else if u.ID != (ID{}) {
		r.byID[u.ID] = u
	}
	was := cmp.Or(r.was.Find(u.ID), &User{})
	if u.Username != "" {
		if u.passwords, err = r.passwords(e.Client.PasswordFile, was.passwords); err != nil {
			return err
		}
	}
	for side, c := range r.config.Sides() {
		if c.Name == "" {
			continue
		}
		at := e.At[c.Name]
		swapped := c.ClientLogins == config.LoginsSwap && u.ID != (ID{})
		if swapped {
			if u.Accounts[side], err = r.account(at.SASL, was.Accounts[side]); err == nil {
				err = r.claimLogin(u, side, identityOf(c.SASL))
			}
		}
		name := u.setPrincipal(side, e.Client, at, swapped)
		if err = cmp.Or(err, r.claimPrincipal(u, side, name)); err != nil {
			return fmt.Errorf("at.%s: %w", c.Name, err)
		}
	}
	r.all = append(r.all, u)
	return nil
}

func (r *reader) passwords(path string, were []*password) (all []*password, _ error) {
	r.read.take(path)
	text, err := login.ReadSecret("client.password_file", path)
	if err != nil {
		return nil, err
	}
	for line := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == '\n' || r == '\r' }) {
		line = strings.TrimSpace(line)
		if i := slices.IndexFunc(were, func(p *password) bool { return p.text == line }); i >= 0 {
			all = append(all, were[i])
		} else if line != "" {
			all = append(all, &password{text: line})
		}
		if len(all) > 2 {
			return nil, fmt.Errorf("client.password_file: %s has more than two lines: it holds a password, or the old and the new one", path)
		}
	}
	return all, nil
}

func (r *reader) account(s config.SASL, was *Account) (*Account, error) {
	r.read.take(s.PasswordFile)
	password, err := login.Password(s)
	switch {
	case err != nil:
		return nil, err
	case strings.ContainsAny(password, "\r\n"):
		return nil, errors.New("sasl.password_file has several lines: Lockstep logs in with one password")
	case was != nil && was.password == password && reflect.DeepEqual(was.settings, s):
		return was, nil
	}
	return newAccount(s, password)
}

var errOwn = errors.New("this is Lockstep's own user there, whose rights no client may get: give each its own")

func (r *reader) claimLogin(u *User, side int, own identity) error {
	switch who := u.Accounts[side].who; {
	case who == identity{}:
	case who == own:
		return errOwn
	case r.logins[side][who] != nil:
		return fmt.Errorf("another user has the same login (%s), so each would have the other's rights: give each its own", r.logins[side][who].Place)
	default:
		r.logins[side][who] = u
	}
	return nil
}

// claimPrincipal also takes the name that the brokers see, which a principal in the file does not change.
func (r *reader) claimPrincipal(u *User, side int, name string) error {
	switch p := u.Principals[side]; {
	case p == "":
	case p == Everybody:
		return fmt.Errorf("%s stands for all users: name one", p)
	case r.own[side].HasUser(name), r.own[side].HasUser(strings.TrimPrefix(p, "User:")):
		return errOwn
	case r.byPrincipal[side][p] != nil:
		return fmt.Errorf("another user has the principal %q (%s), so their ACLs would be mixed: give each its own", p, r.byPrincipal[side][p].Place)
	default:
		r.byPrincipal[side][p] = u
	}
	return nil
}
