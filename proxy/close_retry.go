package proxy

import "github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"

// inviteRetry makes the client retry when its connection ends before the first response. franz-go takes an orderly close at that time for
// missing TLS or a missing login, and fails its records (ErrFirstReadEOF in kgo/broker.go). But it retries after a TCP reset, and after an
// incomplete ApiVersions response. A reset is safe here, because there is no unread response that it could destroy.
func (s *session) inviteRetry() {
	s.sendFirstByte()
	if !s.sentFirstByte {
		eventloop.Reset(s.client)
	}
}

// sendFirstByte sends the first byte of the first response early, if the client is behind a load balancer. That byte is zero for any
// response below 16 MiB. The client then sees a close as an incomplete response, and retries. A TCP reset would not work, because HAProxy
// turns it into an orderly close. HAProxy also closes in that way by itself when the instance is no longer ready (W37).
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
