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

// identity identifies the account that a SASL configuration logs in as, without its secret: for example a user name, an OAuth client id or
// an AWS profile. It is used to detect that two users would share an account.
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
	// the identity omits the mechanism, because brokers give a user name the same rights with any mechanism
	return identity{name: s.Username}
}

// fileEntry is one user's entry as it is written in a users file, together with the file's path.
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
	subject, _ := tlsconf.ParseSubject(e.Client.Subject) // The subject was validated when the file was parsed.
	return ID{Subject: subject}
}

// parsedFile caches the parsed entries of one users file, together with the file's text. An unchanged file then needn't be parsed again,
// which saves most of a reload's time.
type parsedFile struct {
	text    string
	entries []config.User
	err     error
}

// tableBuilder builds a new [Table] of users from the users files, at startup or at a reload. A mistake affects only its own file or entry.
// If a file can't be parsed, its previous entries are kept. If a changed entry is unusable, its previous form is kept. The password files
// of the kept entries are still watched.
type tableBuilder struct {
	*Table
	config   *config.Config
	previous *Table
	own      *[2]tlsconf.OwnNames
	watcher  *watcher
	logins   [2]map[identity]*User
	mistakes map[string]error // the first mistake in each file, by path
}

func newTableBuilder(c *config.Config, was *Table, own *[2]tlsconf.OwnNames, w *watcher) *tableBuilder {
	return &tableBuilder{
		Table:    &Table{byID: map[ID]*User{}, byPrincipal: [2]map[string]*User{{}, {}}, replaced: make(chan struct{})},
		config:   c,
		previous: cmp.Or(was, &Table{}),
		own:      own,
		watcher:  w,
		logins:   [2]map[identity]*User{{}, {}},
		mistakes: map[string]error{},
	}
}

func (r *tableBuilder) readAll(paths []string, before map[string]parsedFile) map[string]parsedFile {
	files := map[string]parsedFile{}
	var entries []fileEntry
	for _, path := range paths {
		c := r.watcher.content(fileKey{usersFile, path})
		if c.missing {
			continue
		}
		files[path] = r.parse(path, c, before)
		entries = append(entries, r.entriesOf(path, files[path])...)
	}
	if len(files) == 0 {
		_, err := os.Stat(r.config.UsersFile)
		r.addMistake("", fmt.Errorf("users file %s: %w", r.config.UsersFile, cmp.Or(errors.Unwrap(err), os.ErrNotExist)))
	}
	r.addAll(entries)
	r.hasPasswordChange = slices.ContainsFunc(r.all, (*User).ChangesPassword)
	r.broken = r.summary()
	return files
}

func (r *tableBuilder) parse(path string, c fileContent, before map[string]parsedFile) parsedFile {
	if c.err != nil {
		return parsedFile{err: c.err}
	}
	p := before[path]
	if p.err != nil || p.text != c.text {
		p.text = c.text
		p.entries, p.err = r.config.ParseUsers([]byte(c.text), filepath.Dir(path))
	}
	return p
}

func (r *tableBuilder) entriesOf(path string, p parsedFile) (entries []fileEntry) {
	if p.err == nil {
		for _, e := range p.entries {
			entries = append(entries, fileEntry{e, path})
		}
		return entries
	}
	r.addMistake(path, fmt.Errorf("users file %s: %w", path, p.err))
	for _, u := range r.previous.all {
		if u.entry.path == path {
			entries = append(entries, u.entry)
		}
	}
	return entries
}

// addAll adds the unchanged entries first, and the new entries last. So if two entries have the same name, the entry that already had the
// name keeps it.
func (r *tableBuilder) addAll(entries []fileEntry) {
	var unchanged, changed, added []int
	earlier := make([]*User, len(entries))
	for i, e := range entries {
		earlier[i] = r.previousUser(e)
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
		users[i] = r.tryAdd(entries[i], true)
	}
	for _, i := range changed {
		users[i] = r.tryAdd(entries[i], false)
	}
	for _, i := range changed {
		if users[i] == nil {
			users[i] = r.tryAdd(earlier[i].entry, true)
		}
	}
	for _, i := range added {
		users[i] = r.tryAdd(entries[i], false)
	}
	r.all = slices.DeleteFunc(users, func(u *User) bool { return u == nil })
}

// previousUser returns the entry's user from the previous table. It returns nil if there is no such user, or if a different file defined
// that user.
func (r *tableBuilder) previousUser(e fileEntry) *User {
	id := e.id()
	candidates := []*User{r.previous.Find(id)}
	if id == (ID{}) {
		for side, c := range r.config.LoginClusters() {
			candidates = append(candidates, r.previous.byPrincipal[side][e.At[c.Name].Principal])
		}
	}
	for _, u := range candidates {
		if u != nil && u.ID == id && u.entry.path == e.path {
			return u
		}
	}
	return nil
}

// tryAdd adds an entry to the table and returns its user, or returns nil if the entry is unusable.
//
// inForce means that the previous table had the same entry. Such an entry is kept even if one of its password files has a mistake. The
// entry also maps the user's principal between the clusters, and the mirror needs that mapping to copy the user's ACLs.
func (r *tableBuilder) tryAdd(e fileEntry, inForce bool) *User {
	u := &User{ID: e.id(), Place: fmt.Sprintf("%s, line %d", e.path, e.Line()), entry: e}
	var secretErr error
	err := r.add(u, e.User, func(err error) { secretErr = cmp.Or(secretErr, err) })
	mistake := cmp.Or(secretErr, err)
	if mistake != nil {
		r.addMistake(e.path, fmt.Errorf("users file %s: line %d: %w", e.path, e.Line(), mistake))
	}
	// err means that a name, login or principal is already taken or is not allowed. Such an entry is always left out. secretErr is a
	// mistake in a password file. Such an entry is left out only if it is new or changed.
	if err != nil || (secretErr != nil && !inForce) {
		r.release(u)
		return nil
	}
	return u
}

// release frees the name, logins and principals that were reserved for a user.
func (r *tableBuilder) release(u *User) {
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

func (r *tableBuilder) addMistake(path string, err error) {
	if err != nil && r.mistakes[path] == nil {
		r.mistakes[path] = err
	}
}

// summary returns one error that lists the mistakes of the first few broken files.
func (r *tableBuilder) summary() (all error) {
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

// add fills in u from e, the user's entry in the users file. It registers the user's name, logins and principals in the table, and returns
// an error if another user or Lockstep itself already has one of them. If a password file has a mistake, add passes the error to badSecret,
// and continues.
func (r *tableBuilder) add(u *User, e config.User, badSecret func(error)) (err error) {
	if other := r.byID[u.ID]; other != nil {
		return fmt.Errorf("client: %q has an entry already (%s)", u.ID, other.Place)
	} else if u.ID != (ID{}) {
		r.byID[u.ID] = u
	}
	was := cmp.Or(r.previous.Find(u.ID), &User{})
	if u.Username != "" {
		badSecret(r.loadPasswords(u, e.Client.PasswordFile, was))
	}
	for side, c := range r.config.LoginClusters() {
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
			err = r.reserveLogin(u, side, identityOf(c.SASL))
		}
		name := u.setPrincipal(side, e.Client, at, swapped)
		err = cmp.Or(err, r.reservePrincipal(u, side, name))
		if err != nil {
			return fmt.Errorf("at.%s: %w", c.Name, err)
		}
	}
	return nil
}

func (r *tableBuilder) loadPasswords(u *User, path string, was *User) error {
	c := r.watcher.content(fileKey{clientPassword, path})
	if c.err != nil && !c.gone() { // The file is unreadable but not deleted or empty, so keep the previous passwords.
		u.passwords = was.passwords
		u.former = was.former
		return c.err
	}
	err := u.setPasswords(c.text, was)
	switch {
	case c.err != nil:
		return c.err
	case err != nil:
		return fmt.Errorf("%s: %s %w", clientPassword, path, err)
	}
	return nil
}

// account returns the credentials with which Lockstep logs in at a cluster on a user's behalf, for the SASL settings s. If nothing has
// changed, it returns the previous Account (`was`).
//
// The Account is never nil, even with an error. If the settings are unchanged and the password file is faulty, but not deleted or empty,
// the previous Account stays in use. After any other error, the Account refuses all logins.
func (r *tableBuilder) account(s config.SASL, was *Account) (*Account, error) {
	var c fileContent
	if s.PasswordFile != "" {
		c = r.watcher.content(fileKey{accountPassword, s.PasswordFile})
	} else {
		c.text, c.err = brokerlogin.Password(s)
	}
	if strings.ContainsAny(c.text, "\r\n") {
		c.err = errors.New("sasl.password_file has several lines: Lockstep logs in with one password")
	}
	same := was != nil && reflect.DeepEqual(was.settings, s)
	if c.err != nil {
		// After a read error, the file's content is unknown, so an account with unchanged settings is kept. But if the password file of a
		// usable account was deleted or emptied, the operator wants to remove the password.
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

func (r *tableBuilder) reserveLogin(u *User, side int, own identity) error {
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

// reservePrincipal registers the user's principal at a cluster, so that no later entry can have it too. It returns an error if the
// principal already belongs to another user or to Lockstep.
//
// name is the user name with which the user logs in at the brokers. An entry can state a principal that differs from this name, so the name
// is compared with Lockstep's own user name too.
func (r *tableBuilder) reservePrincipal(u *User, side int, name string) error {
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
