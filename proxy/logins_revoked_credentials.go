package proxy

import (
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
)

// A connection ends when the credential with which its client has logged in is removed. The connection takes no further request, and closes
// gracefully when its open requests have their responses. So a client that has the new password gets no error and repeats no write.

// watchUsers makes all sessions check their user's credentials whenever the users file changes. Otherwise an idle session would not notice
// the change.
func (p *Proxy) watchUsers() {
	for p.users != nil {
		replaced := p.users.Table().Replaced()
		for _, l := range p.pool.loops {
			l.Post(l.recheckUsers)
		}
		select {
		case <-replaced:
		case <-p.ctx.Done():
			return
		}
	}
}

func (l *loop) recheckUsers() {
	for s := range l.sessions {
		if s.swap != nil {
			s.usersChanged()
		}
	}
}

func (s *session) usersChanged() {
	s.enter()
	defer s.leave()
	s.recheckUser()
}

// recheckUser checks a session with a swapped login against the users file. It closes the session gracefully if the client's credential is
// gone, or if the file now maps the client to another account at this cluster.
func (s *session) recheckUser() {
	w := s.swap
	switch {
	case w == nil || s.closed:
		// The listener swaps no logins, or the session is over.
		return
	case s.listener.inProcess != nil:
		// The connection comes from within this process. It only carries the requests of another session, which checks the user itself.
		return
	case w.revoked != nil:
		// An earlier call has found that the credential is gone, and the session is closing already.
		return
	}

	if s.upstream != nil && !s.swaps() { // The brokers verify this client's login.
		s.drainIfPasswordChanges()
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
	w.revoked = err
	// The drain needs a time limit, because the client could keep a request open, such as a Fetch that waits for hours.
	s.l.AfterFunc(s.p.limits().DrainTimeout, func() { s.close(ReasonLoginRefused, err) })
}

func (s *session) userIn(table *users.Table, was *users.Client) (*users.Client, error) {
	now, err := was.In(table)
	if err != nil || s.upstream == nil || !s.listener.At[s.route.side].Swap {
		return now, err
	}
	return now, was.KeepsAccount(now.User, s.route.side)
}
