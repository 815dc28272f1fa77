package proxy

import "github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"

// inviteRetry makes the client retry when its connection ends before the first response. If such a connection closes in an orderly way,
// franz-go concludes that TLS or a login is missing, and fails its records (ErrFirstReadEOF in kgo/broker.go). But franz-go retries after a
// TCP reset, and after an incomplete ApiVersions response. A reset is safe here, because there is no unread response that it could destroy.
func (s *session) inviteRetry() {
	s.sendFirstByte()
	if !s.sentFirstByte {
		eventloop.Reset(s.client)
	}
}

// sendFirstByte sends the first byte of the first response before the broker has responded, if the client is behind a load balancer. That
// byte is zero for any response below 16 MiB.
//
// If a connection closes before any response, franz-go blames its own settings and fails its records. After this byte, it sees an
// incomplete response instead, and retries. A TCP reset would cause a retry too, but HAProxy turns a reset into an orderly close. HAProxy
// also closes connections in an orderly way when the instance is no longer ready (W37).
func (s *session) sendFirstByte() {
	if s.listener.ProxyProtocol != ProxyOff && s.requests == 0 && !s.sentFirstByte {
		s.sentFirstByte = true
		s.client.Write([]byte{0})
	}
}

// skipFirstByte returns b, the next bytes for the client, without the byte that sendFirstByte has already sent.
func (s *session) skipFirstByte(b []byte) []byte {
	if !s.sentFirstByte || len(b) == 0 {
		return b
	}
	s.sentFirstByte = false
	return b[1:]
}
