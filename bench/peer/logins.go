package peer

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
)

// usersText returns the file by which [lab.SwappedUser] becomes [lab.ClientUser] at the source.
func (ls *Lockstep) usersText() string {
	return fmt.Sprintf(`users:
  - client: {username: %s, password_file: %q}
    at: {near: {sasl: {mechanism: SCRAM-SHA-512, username: %[3]s, password_file: %[2]q}}}
`, lab.SwappedUser, ls.password, lab.ClientUser)
}

// SetTokenUser gives an instance that swaps a second user, whose login at the source needs a token from url. It replaces an earlier
// one, and waits until the instance lets the user in.
func (ls *Lockstep) SetTokenUser(ctx context.Context, user, url string) error {
	next, err := tempFile(ls.lab, "users-*.yaml", ls.usersText()+fmt.Sprintf(`  - client: {username: %s, password_file: %q}
    at: {near: {principal: "User:%[1]s", sasl: {mechanism: OAUTHBEARER, oauth: {client_id: %[1]s, client_secret_file: %[2]q, token_url: %[3]q}}}}
`, user, ls.password, url))
	if err != nil {
		return err
	}
	if err := os.Rename(next, ls.users); err != nil {
		return err
	}
	login, err := ls.lab.Login(user)
	if err != nil {
		return err
	}
	for {
		c, err := login.Dial(ctx, ls.Addr)
		if err == nil {
			return c.Close()
		}
		if lab.Sleep(ctx, 200*time.Millisecond) != nil {
			return fmt.Errorf("lockstep has not taken its users file: %w", err)
		}
	}
}

// Crowd is a process whose connections all log in at once.
type Crowd struct{ *Process }

// StartCrowd starts one under nice, because it stands for other machines. The lowest priority would starve it on busy cores.
func StartCrowd(l *lab.Lab, addr, user string, size int64) (Crowd, error) {
	p, err := start(l, "crowd", "nice", l.Program("worker"), "crowd",
		"-to", addr, "-ca", l.Certificate(), "-user", user, "-password", lab.Password, "-size", fmt.Sprint(size))
	return Crowd{p}, err
}

// Served waits until a broker has answered every connection. It returns how long that took, and how many needed a second try.
// It calls arrives once the crowd has begun, which at its priority can be seconds after the start.
func (c Crowd) Served(ctx context.Context, arrives func()) (seconds, again float64, _ error) {
	arrives = sync.OnceFunc(arrives)
	for {
		said := c.Tail()
		if said != "" {
			arrives()
		}
		if _, err := fmt.Sscanf(said[strings.LastIndex(said, "\n")+1:], "served %g %g", &seconds, &again); err == nil {
			return seconds, again, nil
		}
		if err := c.Ended(); err != nil {
			return 0, 0, err
		}
		if err := lab.Sleep(ctx, 100*time.Millisecond); err != nil {
			return 0, 0, fmt.Errorf("wait until the crowd is served: %w\n%s", err, said)
		}
	}
}
