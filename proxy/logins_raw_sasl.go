package proxy

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// rawSASL is the state of a SASL login that began with SaslHandshake v0. It lets the proxy find the end of the login. After that handshake,
// both sides send bare tokens, each a size and opaque bytes, and nothing on the wire marks where requests resume. The proxy derives that
// point from the mechanism (RFC 4616, 5802, 7628, 4752). It takes no frame from the client until the previous frame has its response.
//
// A response with brokers' addresses must never pass as a token. So the proxy refuses mechanisms whose end it can't determine, and treats a
// frame that begins like a known request as a request. If the proxy and the broker disagree about the end, the connection closes: either a
// response has the wrong correlation id, or a token reads as an unknown API.
//
// SaslHandshake v1 needs none of this, because its tokens have headers.
type rawSASL struct {
	mechanism string
	accepted  bool // the broker has accepted the handshake
	tokens    int  // client tokens still to come; an upper bound for GSSAPI
	refused   bool // With OAUTHBEARER, the broker has sent its reason for a refusal, which the client confirms with one byte.
}

const (
	saslBearer = "OAUTHBEARER"
	saslKerb   = "GSSAPI"
)

// rawTokens returns how many tokens a client sends, or 0 for an unknown mechanism. The broker responds to each token with one token.
// OAUTHBEARER sends one more token if the first is refused. For GSSAPI the count varies, so the result is only an upper bound, and gssKind
// recognises the last token.
func rawTokens(mechanism string) int {
	switch mechanism {
	case "PLAIN", saslBearer, "AWS_MSK_IAM":
		return 1
	case "SCRAM-SHA-256", "SCRAM-SHA-512":
		return 2
	case saslKerb:
		return 100
	}
	return 0
}

// rawHandshake reads the mechanism of a SaslHandshake v0 request before the request is passed on.
func (s *session) rawHandshake(frame []byte, hdr protocol.RequestHeader) error {
	req := kmsg.NewPtrSASLHandshakeRequest()
	if err := protocol.DecodeBody(hdr.Version, frame[hdr.HeaderLen:], req); err != nil {
		return fmt.Errorf("%w: %w", protocol.ErrHeader, err)
	}
	n := rawTokens(req.Mechanism)
	if n == 0 {
		return fmt.Errorf("%w: SaslHandshake version 0 with mechanism %.40q: use version 1 (SaslAuthenticate), which takes any mechanism",
			errUnknownAPI, req.Mechanism)
	}
	s.sasl = &rawSASL{mechanism: req.Mechanism, tokens: n}
	return nil
}

// onHandshakeResponse reads the response to a SaslHandshake v0. Unless the broker has refused, the session expects bare tokens from now on.
func (s *session) onHandshakeResponse(body []byte) error {
	resp := kmsg.NewPtrSASLHandshakeResponse()
	if err := protocol.DecodeBody(0, body, resp); err != nil {
		return err
	}
	if resp.ErrorCode != 0 {
		s.sasl = nil
		return nil
	}
	s.sasl.accepted = true
	return nil
}

// inspectToken is like inspect, for a client that is sending bare SASL tokens. token is false if the frame is a request.
func (s *session) inspectToken(b []byte) (need int, h requestHead, token bool, err error) {
	size, ok, err := protocol.ReadFrameSize(b, 0, s.p.limits().MaxFrameBytes)
	if err != nil {
		return 0, h, true, err
	}
	if !ok {
		return protocol.FrameSizeLen, h, true, nil
	}
	h = requestHead{size: size, kind: reqToken}
	prefixLen := 4 // enough for a request's key and version
	if s.sasl.mechanism == saslKerb {
		prefixLen = gssPrefixLen
	}
	if want := protocol.FrameSizeLen + min(size, prefixLen); len(b) < want {
		return want, h, true, nil
	}
	frame := b[protocol.FrameSizeLen:min(len(b), protocol.FrameSizeLen+size)]
	switch {
	case size >= minRequest && readsAsRequest(frame), s.sasl.refused && size != 1:
		return 0, h, false, nil
	case s.sasl.mechanism == saslKerb:
		kind := gssKind(frame)
		h.noResponse = kind == gssWrapped
		return 0, h, kind != gssNone, nil
	}
	return 0, h, true, nil
}

// readsAsRequest reports whether a frame begins with a known API key and version. This distinguishes a request from a bare SASL token. A
// token of printable characters never begins in that way, even if its first byte is zero.
func readsAsRequest(frame []byte) bool {
	api, ok := protocol.LookupAPI(int16(binary.BigEndian.Uint16(frame)))
	version := int16(binary.BigEndian.Uint16(frame[2:]))
	knownKey := ok && api.Advertised() // Advertised means that the proxy offers this API to clients.
	return knownKey && version >= api.Min && version <= api.Max
}

// onClientToken updates the login's state when a bare token of the client is about to be passed on.
func (s *session) onClientToken(h requestHead) {
	if h.noResponse {
		// This is GSSAPI's last token, so the login ends. Apache Kafka doesn't respond to it, but other implementations send an empty
		// token. So the session awaits no response, but tolerates an empty frame.
		s.sasl = nil
		s.emptyToken = true
		return
	}
	s.sasl.tokens--
	s.inflight.push(inflightRequest{key: protocol.KeySaslHandshake, kind: respToken})
}

// onBrokerToken updates the login's state when the broker sends a bare token of the given size.
func (s *session) onBrokerToken(size int) {
	switch {
	case s.sasl.mechanism == saslBearer && size > 0 && !s.sasl.refused:
		s.sasl.refused = true
		s.sasl.tokens = 1
	case s.sasl.tokens == 0:
		s.sasl = nil
	}
}

// awaitsSASL reports whether the client's next frame must wait for the response to its SaslHandshake v0 or to its last bare token.
func (s *session) awaitsSASL() bool {
	return s.sasl != nil && (!s.sasl.accepted || s.inflight.len() > 0)
}

// gssPrefixLen is how many bytes of a token gssKind reads: enough for a DER length and an object id of the usual sizes.
const gssPrefixLen = 2 + 4 + 2 + 16 + 2

// gssTokenKind classifies a frame that a client sends during a Kerberos (GSSAPI) login without Kafka headers. The proxy uses it to
// recognise the login's last token.
type gssTokenKind uint8

const (
	gssNone    gssTokenKind = iota // not a token, and therefore a request
	gssContext                     // a token that establishes the security context, or an empty token
	gssWrapped                     // the last token, with the client's choice of a security layer
)

// gssKind distinguishes the GSSAPI tokens of Kerberos (RFC 4121, RFC 1964) from one another, and from requests, whose first two bytes are a
// small API key.
func gssKind(b []byte) gssTokenKind {
	if len(b) == 0 {
		return gssContext
	}
	if len(b) >= 2 && b[0] == 5 && b[1] == 4 {
		return gssWrapped
	}
	if b[0] != 0x60 {
		return gssNone
	}
	// The token has the byte 0x60, a DER length, an object id, and then two bytes for its type.
	at := 2
	if len(b) > 1 && b[1] > 0x80 {
		at += int(b[1] & 0x7f)
	}
	if at+2 <= len(b) && b[at] == 6 {
		at += 2 + int(b[at+1])
		if at+2 <= len(b) && binary.BigEndian.Uint16(b[at:]) == 0x0201 {
			return gssWrapped
		}
	}
	return gssContext
}
