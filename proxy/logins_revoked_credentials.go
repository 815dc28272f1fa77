package proxy

import (
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
)

// A connection ends when the credential that has proven it is gone. It takes no further request, and closes in order when the open
// ones are answered. So a client that has the new password hears no error and repeats no write.

// followUsers shows each new table to all sessions, because an idle one would not look.
func (p *Proxy) followUsers() {
	for p.users != nil {
		replaced := p.users.Table().Replaced()
		for _, l := range p.engine.loops {
			l.Post(l.followUsers)
		}
		select {
		case <-replaced:
		case <-p.ctx.Done():
			return
		}
	}
}

func (l *loop) followUsers() {
	for s := range l.sessions {
		if s.swap != nil {
			s.usersChanged()
		}
	}
}

func (s *session) usersChanged() {
	s.enter()
	defer s.leave()
	s.followUser()
}

// followUser checks a session with a swapped login against the users file. It closes the session gracefully if its credential is gone, or
// if the proxy would now log in at this cluster as somebody else for it.
func (s *session) followUser() {
	w := s.swap
	switch {
	case w == nil || s.closed:
		// The listener swaps no logins, or the session is over.
		return
	case s.listener.inner != nil:
		// The connection comes from within this process. It only carries another session's requests, and that one checks the user.
		return
	case w.left != nil:
		// An earlier call has found the credential gone (left is its error), and the session is closing already.
		return
	}

	if s.upstream != nil && !s.swaps() { // The brokers decide about this client.
		s.followPassed()
		return
	}
	was := w.user.Load()
	table := s.p.users.Table()
	if was == nil || table == w.table {
		return
	}
	now, err := s.userIn(table, was)
	if err == nil {
		w.table = table
		w.user.Store(now)
		return
	}
	s.draining = true
	w.left = err
	// The client could keep a request open, such as a Fetch that waits for hours.
	s.l.AfterFunc(s.p.limits().DrainTimeout, func() { s.close(ReasonLoginRefused, err) })
}

func (s *session) userIn(table *users.Table, was *users.Client) (*users.Client, error) {
	now, err := was.In(table)
	if err != nil || s.upstream == nil || !s.listener.At[s.route.side].Swap {
		return now, err
	}
	return now, was.KeepsAccount(now.User, s.route.side)
}
