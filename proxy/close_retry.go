package proxy

import "github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"

// inviteRetry is for a connection that ends before its first answer. franz-go takes an orderly close then for missing TLS or a
// missing login, and fails its records (ErrFirstReadEOF in kgo/broker.go). It retries after a reset, which has no unread
// answer to destroy, and after an answer to ApiVersions that breaks off.
func (s *session) inviteRetry() {
	s.beginAnswer()
	if !s.ahead {
		eventloop.Reset(s.client)
	}
}

// beginAnswer sends a balancer's client the first byte of its first answer, which is zero in any size below 16 MiB. HAProxy turns
// a reset into an orderly close, and closes like that by itself when the instance is no longer ready (W37).
func (s *session) beginAnswer() {
	if s.listener.ProxyProtocol != ProxyOff && s.requests == 0 && !s.ahead {
		s.ahead = true
		s.client.Write([]byte{0})
	}
}

// unsent returns the next bytes for the client without the one that beginAnswer has sent.
func (s *session) unsent(b []byte) []byte {
	if !s.ahead || len(b) == 0 {
		return b
	}
	s.ahead = false
	return b[1:]
}
