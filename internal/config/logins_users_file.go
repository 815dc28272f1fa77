package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/parser"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
)

// UsersFile is the content of a YAML file that lists the users whose logins Lockstep swaps. The configuration key users_file gives the
// file's path.
type UsersFile struct {
	Users []User `yaml:"users" doc:"One entry for each user."`
}

// User is one entry of the users file. It holds the credentials with which a user's clients log in at Lockstep, and the user's account at
// each cluster.
type User struct {
	Client Client             `yaml:"client" doc:"How its clients log in at Lockstep. An entry without it only lets ACLs and quotas be copied."`
	At     map[string]Account `yaml:"at" doc:"Who the user is at the cluster of this name. A cluster with swap must be named."`

	line int
}

// Line returns the number of the line at which the entry begins in its file.
func (u *User) Line() int { return u.line }

// Client is the part of a users file entry with which Lockstep verifies a client's login: a user name and a password file, or the subject
// of a certificate.
type Client struct {
	Username     string `yaml:"username" doc:"The name for PLAIN, SCRAM-SHA-256 and SCRAM-SHA-512."`
	PasswordFile string `yaml:"password_file" doc:"File with its password. A second line may hold another one, while clients [change over](../how-to/logins.md#change-a-clients-password)."`
	Subject      string `yaml:"subject" doc:"Or the whole subject of its certificate, as in Kafka's ACLs: CN=billing,O=Example."`
}

// Account is a user's identity at one cluster, as the users file gives it: the principal in that cluster's ACLs, and the SASL login that
// Lockstep uses on the user's behalf.
type Account struct {
	Principal string `yaml:"principal" doc:"Its name in ACLs and quotas there. Default: User: and the user name or subject that the brokers see. OAUTHBEARER and AWS_MSK_IAM have no default."`
	SASL      SASL   `yaml:"sasl" doc:"The login that Lockstep uses for it, at a cluster with swap. Default: none."`
}

// UsersError adapts an error of [ReadFile] to a users file. If the file is too large, the result advises splitting it. Other errors are
// returned unchanged.
func UsersError(err error) error {
	if errors.Is(err, errTooLarge) {
		return fmt.Errorf("it is larger than %s: %s", Bytes(maxFileBytes), usersEntryLimit().remedy)
	}
	return err
}

var errNoUsers = errors.New("line 1: this is no users file, which begins with the key users")

// ParseUsers parses one users file, and validates each entry separately. Paths in the file are relative to the file's folder dir, so that
// the file and its secrets can be mounted anywhere. An empty file has no users.
func (c *Config) ParseUsers(b []byte, dir string) ([]User, error) {
	text, err := normaliseText(b, usersEntryLimit())
	if err != nil {
		return nil, err
	}
	if !hasContent(text) {
		return nil, nil
	}
	if !strings.Contains(text, "users") {
		// The pattern in users_file may have matched a file with a secret, and a parser's error could quote that secret.
		return nil, errNoUsers
	}
	var file UsersFile
	f, err := parser.ParseBytes([]byte(text), 0)
	if err == nil {
		err = decode(f, &file)
	}
	if err != nil && !errors.Is(err, errEmpty) {
		return nil, explainYAMLError(err)
	}
	for i := range file.Users {
		var errs []error
		c.checkUser(&file.Users[i], dir, func(key, format string, args ...any) {
			line := lineFinder(f)(fmt.Sprintf("users[%d].%s", i, key))
			errs = append(errs, fmt.Errorf("line %d: %s: %s", line, key, fmt.Sprintf(format, args...)))
		})
		if len(errs) > 0 { // Only one mistake is reported, because a generated file can repeat the same mistake a thousand times.
			return nil, slices.MinFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
		}
	}
	return file.Users, nil
}

// hasContent reports whether a YAML text has anything besides comments and the placeholders for an empty document, such as "---", "{}" and
// "null".
func hasContent(text string) bool {
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		if !slices.Contains([]string{"", "---", "...", "{}", "null"}, strings.TrimSpace(line)) {
			return true
		}
	}
	return false
}

func (c *Config) checkUser(u *User, dir string, bad reportFunc) {
	logsIn := u.Client != Client{}
	clusters := c.LoginClusters()
	u.Client.check(bad)
	resolvePaths(dir, &u.Client.PasswordFile)
	for name, a := range u.At {
		key := "at." + name
		side := c.loginClusterIndex(name, key, bad)
		if side < 0 {
			delete(u.At, name)
			continue
		}
		a.check(key, dir, bad)
		if a.SASL.Mechanism != "" && (!logsIn || clusters[side].ClientLogins != LoginsSwap) {
			bad(key+".sasl", "is used only for an entry with client, at a cluster with client_logins: swap")
		}
		u.At[name] = a
	}
	for _, x := range clusters {
		switch a, has := u.At[x.Name]; {
		case logsIn && !has && x.ClientLogins == LoginsSwap:
			bad("at", "lacks %s, where Lockstep logs in for this user: add its sasl, or write %s: {} if those brokers ask for no login",
				x.Name, x.Name)
		case !logsIn && x.Name != "" && a.Principal == "":
			bad("client", "is missing: give username and password_file, or subject; or else a principal at each cluster")
		}
	}
}

func (c *Client) check(bad reportFunc) {
	switch {
	case c.Subject != "" && c.Username+c.PasswordFile != "":
		bad("client", "has a subject and a password: brokers take those for two users, so write two entries")
	case c.Subject != "":
		if _, err := tlsconf.ParseSubject(c.Subject); err != nil {
			bad("client.subject", "%v", err)
		}
	case (c.Username == "") != (c.PasswordFile == ""):
		bad("client", "needs both username and password_file")
	}
}

func (a *Account) check(key, dir string, bad reportFunc) {
	s := &a.SASL
	s.normaliseMechanism()
	s.check(key+".sasl", bad)
	resolvePaths(dir, &s.PasswordFile, &s.OAuth.TokenFile, &s.OAuth.ClientSecretFile, &s.OAuth.CAFile, &s.AWS.CredentialsFile,
		&s.Kerberos.KeytabFile, &s.Kerberos.TicketCacheFile, &s.Kerberos.ConfigFile)
	if s.Mechanism == "AWS_MSK_IAM" && s.AWS == (AWS{}) {
		bad(key+".sasl.aws", "needs profile or credentials_file, because the SDK's chain would give this user Lockstep's own role")
	}
	if kind, name, _ := strings.Cut(a.Principal, ":"); a.Principal != "" && (kind == "" || name == "") {
		bad(key+".principal", "%q is no principal: write it as in an ACL, such as User:billing", a.Principal)
	}
}

func resolvePaths(dir string, paths ...*string) {
	for _, p := range paths {
		if *p != "" && !filepath.IsAbs(*p) {
			*p = filepath.Join(dir, *p)
		}
	}
}
