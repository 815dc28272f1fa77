// Package saslserver answers the frames of a client's SASL login as a broker does (SaslServerAuthenticator), and has no socket.
// Package users verifies the messages in them.
package saslserver

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// MaxFrame is the size of the largest frame before a login. Some services take a signed token of a few kilobytes as the password.
const MaxFrame = 16 << 10

// IsSASL reports whether a request belongs to a login.
func IsSASL(key int16) bool {
	return key == protocol.KeySaslHandshake || key == protocol.KeySaslAuthenticate
}

// Server follows the login of one connection. One goroutine at a time may use it.
type Server struct {
	Users *users.Files
	From  netip.Addr

	proof *users.Proof // nil before the handshake
	bare  bool
}

// Begun reports whether the client has made its handshake. All its frames must then go to [Server.Take].
func (s *Server) Begun() bool { return s.proof != nil }

// Bare reports whether the client's frames have no header, as after version 0 of the handshake.
func (s *Server) Bare() bool { return s.bare }

// ChangesPassword reports whether a frame is the first message of a user that has two passwords. It changes nothing, and doesn't block.
func (s *Server) ChangesPassword(frame []byte) bool {
	if !s.Begun() {
		return false
	}
	if s.bare {
		return s.proof.ChangesPassword(string(frame))
	}
	hdr, err := protocol.ParseRequestHeader(frame)
	if err != nil || hdr.Key != protocol.KeySaslAuthenticate {
		return false
	}
	var q kmsg.SASLAuthenticateRequest
	err = protocol.DecodeBody(hdr.Version, frame[hdr.HeaderLen:], &q)
	return err == nil && s.proof.ChangesPassword(string(q.SASLAuthBytes))
}

// Result is what follows from one frame.
type Result struct {
	Frame []byte        // the answer with its size, or nil
	Body  []byte        // the part of it behind the header
	User  *users.Client // not nil: the login is complete
	Err   error         // not nil: the connection must close after the answer; it quotes nothing that may be a secret
}

var errMalformed = errors.New("a request of the client's login is malformed")

// Take handles a frame without its size. It may block until ctx ends.
func (s *Server) Take(ctx context.Context, frame []byte) (r Result) {
	if s.bare {
		answer, user, err := s.proof.Step(ctx, string(frame))
		r.User = user
		r.Err = err
		if err == nil {
			r.answer(nil, []byte(answer))
		}
		return r
	}
	hdr, err := protocol.ParseRequestHeader(frame)
	if api, _ := protocol.LookupAPI(hdr.Key); err != nil || hdr.Version < api.Min || hdr.Version > api.Max {
		return Result{Err: errMalformed}
	}
	var answer kmsg.Response
	body := frame[hdr.HeaderLen:]
	switch {
	case hdr.Key == protocol.KeySaslHandshake && !s.Begun():
		answer, r.Err = s.handshake(hdr.Version, body)
	case hdr.Key == protocol.KeySaslAuthenticate && s.Begun():
		answer, r.User, r.Err = s.authenticate(ctx, hdr.Version, body)
	default:
		r.Err = fmt.Errorf("the client has sent %s in the middle of its login", kmsg.NameForKey(hdr.Key))
		if hdr.Key == protocol.KeySaslHandshake {
			answer = OutOfTurn(hdr.Key, hdr.Version)
		}
	}
	if answer != nil {
		answer.SetVersion(hdr.Version)
		r.answer(protocol.AppendResponseHeader(nil, hdr.Key, hdr.Version, hdr.CorrelationID), answer.AppendTo(nil))
	}
	return r
}

func (r *Result) answer(header, body []byte) {
	r.Frame = slices.Concat(protocol.AppendFrameSize(nil, len(header)+len(body)), header, body)
	r.Body = body
}

func (s *Server) handshake(version int16, body []byte) (kmsg.Response, error) {
	var q kmsg.SASLHandshakeRequest
	if protocol.DecodeBody(version, body, &q) != nil {
		return nil, errMalformed
	}
	answer := &kmsg.SASLHandshakeResponse{SupportedMechanisms: users.Mechanisms()}
	s.proof = s.Users.NewProof(q.Mechanism, s.From)
	if s.proof == nil {
		answer.ErrorCode = kerr.UnsupportedSaslMechanism.Code
		return answer, fmt.Errorf("only brokers can verify the mechanism %.20q: give such clients a listener with client_logins: pass",
			q.Mechanism)
	}
	s.bare = version == 0
	return answer, nil
}

// authenticate tells the client no lifetime, so it never logs in again.
func (s *Server) authenticate(ctx context.Context, version int16, body []byte) (kmsg.Response, *users.Client, error) {
	var q kmsg.SASLAuthenticateRequest
	if protocol.DecodeBody(version, body, &q) != nil {
		return nil, nil, errMalformed
	}
	token, user, err := s.proof.Step(ctx, string(q.SASLAuthBytes))
	answer := &kmsg.SASLAuthenticateResponse{SASLAuthBytes: []byte(token), ErrorMessage: new("")}
	if err != nil {
		answer.ErrorCode = kerr.SaslAuthenticationFailed.Code
		answer.ErrorMessage = new(s.proof.Refusal(err))
	}
	return answer, user, err
}

// OutOfTurn returns a broker's answer to a SASL request of a client that is logged in already.
func OutOfTurn(key, version int16) kmsg.Response {
	if key == protocol.KeySaslHandshake {
		return &kmsg.SASLHandshakeResponse{Version: version, ErrorCode: kerr.IllegalSaslState.Code}
	}
	return &kmsg.SASLAuthenticateResponse{
		Version:      version,
		ErrorCode:    kerr.IllegalSaslState.Code,
		ErrorMessage: new("SaslAuthenticate request received after successful authentication"),
	}
}
