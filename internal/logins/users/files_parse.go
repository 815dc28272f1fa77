package users

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/plural"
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

// fileEntry is an entry as its file has it.
type fileEntry struct {
	config.User
	path string
}

func (e fileEntry) same(o fileEntry) bool {
	return e.path == o.path && e.Client == o.Client && reflect.DeepEqual(e.At, o.At)
}

func (e fileEntry) id() ID {
	if e.Client.Subject == "" {
		return ID{Username: e.Client.Username}
	}
	subject, _ := tlsconf.ParseSubject(e.Client.Subject) // The configuration has checked it.
	return ID{Subject: subject}
}

// parsed is a users file with the text that it was made from. Parsing takes most of a reload's time.
type parsed struct {
	text    string
	entries []config.User
	err     error
}

// reader makes one table. A mistake takes nothing else with it: a file that can't be parsed keeps the entries that it had, and a
// changed entry that can't be used stays as it was. The password files of those entries are still followed.
type reader struct {
	*Table
	config   *config.Config
	was      *Table
	own      *[2]tlsconf.Own
	watch    *watch
	logins   [2]map[identity]*User
	mistakes map[string]error // the first of each file
}

func newReader(c *config.Config, was *Table, own *[2]tlsconf.Own, w *watch) *reader {
	return &reader{
		Table:  &Table{byID: map[ID]*User{}, byPrincipal: [2]map[string]*User{{}, {}}, replaced: make(chan struct{})},
		config: c, was: cmp.Or(was, &Table{}), own: own, watch: w, logins: [2]map[identity]*User{{}, {}}, mistakes: map[string]error{},
	}
}

func (r *reader) readAll(paths []string, before map[string]parsed) map[string]parsed {
	files := map[string]parsed{}
	var entries []fileEntry
	for _, path := range paths {
		c := r.watch.content(fileKey{usersFile, path})
		if c.missing {
			continue
		}
		files[path] = r.parse(path, c, before)
		entries = append(entries, r.entriesOf(path, files[path])...)
	}
	if len(files) == 0 {
		_, err := os.Stat(r.config.UsersFile)
		r.note("", fmt.Errorf("users file %s: %w", r.config.UsersFile, cmp.Or(errors.Unwrap(err), os.ErrNotExist)))
	}
	r.addAll(entries)
	r.changes = slices.ContainsFunc(r.all, (*User).ChangesPassword)
	r.broken = r.summary()
	return files
}

func (r *reader) parse(path string, c content, before map[string]parsed) parsed {
	if c.err != nil {
		return parsed{err: c.err}
	}
	p := before[path]
	if p.err != nil || p.text != c.text {
		p.text = c.text
		p.entries, p.err = r.config.ParseUsers([]byte(c.text), filepath.Dir(path))
	}
	return p
}

func (r *reader) entriesOf(path string, p parsed) (entries []fileEntry) {
	if p.err == nil {
		for _, e := range p.entries {
			entries = append(entries, fileEntry{e, path})
		}
		return entries
	}
	r.note(path, fmt.Errorf("users file %s: %w", path, p.err))
	for _, u := range r.was.all {
		if u.entry.path == path {
			entries = append(entries, u.entry)
		}
	}
	return entries
}

// addAll adds the unchanged entries first and the new ones last. So if two want one name, it stays with the one that has it.
func (r *reader) addAll(entries []fileEntry) {
	var unchanged, changed, added []int
	earlier := make([]*User, len(entries))
	for i, e := range entries {
		earlier[i] = r.earlier(e)
		switch {
		case earlier[i] == nil:
			added = append(added, i)
		case e.same(earlier[i].entry):
			unchanged = append(unchanged, i)
		default:
			changed = append(changed, i)
		}
	}
	users := make([]*User, len(entries))
	for _, i := range unchanged {
		users[i] = r.try(entries[i], true)
	}
	for _, i := range changed {
		users[i] = r.try(entries[i], false)
	}
	for _, i := range changed {
		if users[i] == nil {
			users[i] = r.try(earlier[i].entry, true)
		}
	}
	for _, i := range added {
		users[i] = r.try(entries[i], false)
	}
	r.all = slices.DeleteFunc(users, func(u *User) bool { return u == nil })
}

// earlier returns the user that an entry's file has had in its place, or nil.
func (r *reader) earlier(e fileEntry) *User {
	id := e.id()
	candidates := []*User{r.was.Find(id)}
	if id == (ID{}) {
		for side, c := range r.config.Sides() {
			candidates = append(candidates, r.was.byPrincipal[side][e.At[c.Name].Principal])
		}
	}
	for _, u := range candidates {
		if u != nil && u.ID == id && u.entry.path == e.path {
			return u
		}
	}
	return nil
}

// try returns nil if an entry can't be used. One that is in force already outlasts a mistake in its password files, so that its ACLs
// keep their principals.
func (r *reader) try(e fileEntry, inForce bool) *User {
	u := &User{ID: e.id(), Place: fmt.Sprintf("%s, line %d", e.path, e.Line()), entry: e}
	var ofSecret error
	err := r.add(u, e.User, func(err error) { ofSecret = cmp.Or(ofSecret, err) })
	mistake := cmp.Or(ofSecret, err)
	if mistake != nil {
		r.note(e.path, fmt.Errorf("users file %s: line %d: %w", e.path, e.Line(), mistake))
	}
	// err says that a name, login or principal is taken or not allowed, which keeps any entry out. ofSecret is a mistake in a password
	// file, which keeps out only an entry that is new or has changed.
	if err != nil || (ofSecret != nil && !inForce) {
		r.release(u)
		return nil
	}
	return u
}

// release gives up the names that a user has claimed.
func (r *reader) release(u *User) {
	if r.byID[u.ID] == u {
		delete(r.byID, u.ID)
	}
	for side, a := range u.Accounts {
		if r.byPrincipal[side][u.Principals[side]] == u {
			delete(r.byPrincipal[side], u.Principals[side])
		}
		if a != nil && r.logins[side][a.who] == u {
			delete(r.logins[side], a.who)
		}
	}
}

func (r *reader) note(path string, err error) {
	if err != nil && r.mistakes[path] == nil {
		r.mistakes[path] = err
	}
}

// summary names the first few broken files.
func (r *reader) summary() (all error) {
	const most = 3
	for i, path := range slices.Sorted(maps.Keys(r.mistakes)) {
		switch i {
		case 0:
			all = r.mistakes[path]
		case most:
			return fmt.Errorf("%w; and %s", all, plural.Of(len(r.mistakes)-most, "more file"))
		default:
			all = fmt.Errorf("%w; %w", all, r.mistakes[path])
		}
	}
	return all
}

// add tells badSecret what is wrong with a password file, and goes on.
func (r *reader) add(u *User, e config.User, badSecret func(error)) (err error) {
	if other := r.byID[u.ID]; other != nil {
		return fmt.Errorf("client: %q has an entry already (%s)", u.ID, other.Place)
	} else if u.ID != (ID{}) {
		r.byID[u.ID] = u
	}
	was := cmp.Or(r.was.Find(u.ID), &User{})
	if u.Username != "" {
		badSecret(r.passwords(u, e.Client.PasswordFile, was))
	}
	for side, c := range r.config.Sides() {
		if c.Name == "" {
			continue
		}
		at := e.At[c.Name]
		swapped := c.ClientLogins == config.LoginsSwap && u.ID != (ID{})
		if swapped {
			u.Accounts[side], err = r.account(at.SASL, was.Accounts[side])
			if err != nil {
				badSecret(fmt.Errorf("at.%s: %w", c.Name, err))
			}
			err = r.claimLogin(u, side, identityOf(c.SASL))
		}
		name := u.setPrincipal(side, e.Client, at, swapped)
		err = cmp.Or(err, r.claimPrincipal(u, side, name))
		if err != nil {
			return fmt.Errorf("at.%s: %w", c.Name, err)
		}
	}
	return nil
}

func (r *reader) passwords(u *User, path string, was *User) error {
	c := r.watch.content(fileKey{clientPassword, path})
	if c.err != nil && !c.gone() { // Nothing says that a password was removed.
		u.passwords = was.passwords
		u.former = was.former
		return c.err
	}
	err := u.takePasswords(c.text, was)
	switch {
	case c.err != nil:
		return c.err
	case err != nil:
		return fmt.Errorf("%s: %s %w", clientPassword, path, err)
	}
	return nil
}

// account returns one even together with an error. It is unusable then, unless the password that it had may still be the right one.
func (r *reader) account(s config.SASL, was *Account) (*Account, error) {
	var c content
	if s.PasswordFile != "" {
		c = r.watch.content(fileKey{accountPassword, s.PasswordFile})
	} else {
		c.text, c.err = brokerlogin.Password(s)
	}
	if strings.ContainsAny(c.text, "\r\n") {
		c.err = errors.New("sasl.password_file has several lines: Lockstep logs in with one password")
	}
	same := was != nil && reflect.DeepEqual(was.settings, s)
	if c.err != nil {
		// A read error leaves open what the file holds, so an account with unchanged settings stays as it was. But whoever deletes or
		// empties the file of a usable account means to take its password away.
		passwordRemoved := same && c.gone() && was.unusable == nil
		if same && !passwordRemoved {
			return was, c.err
		}
		return unusableAccount(s, c.err), c.err
	}
	if same && was.unusable == nil && was.password == c.text {
		return was, nil // Neither the settings nor the password have changed.
	}
	return newAccount(s, c.text)
}

var errOwn = errors.New("this is Lockstep's own user there, whose rights no client may get: give each its own")

func (r *reader) claimLogin(u *User, side int, own identity) error {
	switch who := u.Accounts[side].who; {
	case who == identity{}:
	case who == own:
		return errOwn
	case r.logins[side][who] != nil:
		return fmt.Errorf("another user has the same login (%s), so each would have the other's rights: give each its own",
			r.logins[side][who].Place)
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
		return fmt.Errorf("another user has the principal %q (%s), so their ACLs would be mixed: give each its own",
			p, r.byPrincipal[side][p].Place)
	default:
		r.byPrincipal[side][p] = u
	}
	return nil
}
